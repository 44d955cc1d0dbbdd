;; luhn(text) -> bool: whether a card number, an IMEI or a similar number has a correct check digit.
;; Spaces and hyphens are ignored. Any other character, or fewer than two digits, gives false.
(module
  (memory (export "memory") 1)

  ;; Every call gets a new instance, so nothing is ever freed.
  (global $next (mut i32) (i32.const 0))

  ;; Returns the address of $length free bytes. The node writes a text argument there.
  (func (export "alloc") (param $length i32) (result i32)
    (local $address i32) (local $missing i32)
    (local.set $address (global.get $next))
    (global.set $next (i32.add (local.get $address) (local.get $length)))
    ;; The number of 64 KiB pages that the memory lacks.
    (local.set $missing
      (i32.sub
        (i32.shr_u (i32.add (global.get $next) (i32.const 65535)) (i32.const 16))
        (memory.size)))
    (if (i32.gt_s (local.get $missing) (i32.const 0))
      (then (drop (memory.grow (local.get $missing)))))
    (local.get $address))

  (func (export "luhn") (param $address i32) (param $length i32) (result i32)
    (local $byte i32) (local $digit i32) (local $count i32) (local $sum i32)
    ;; Reads the text from right to left.
    (block $done
      (loop $next_byte
        (br_if $done (i32.eqz (local.get $length)))
        (local.set $length (i32.sub (local.get $length) (i32.const 1)))
        (local.set $byte (i32.load8_u (i32.add (local.get $address) (local.get $length))))
        (br_if $next_byte (i32.eq (local.get $byte) (i32.const 32)))
        (br_if $next_byte (i32.eq (local.get $byte) (i32.const 45)))
        (local.set $digit (i32.sub (local.get $byte) (i32.const 48)))
        (if (i32.gt_u (local.get $digit) (i32.const 9))
          (then (return (i32.const 0))))
        ;; Every second digit counts as the digit sum of its double.
        (if (i32.and (local.get $count) (i32.const 1))
          (then
            (local.set $digit (i32.shl (local.get $digit) (i32.const 1)))
            (if (i32.gt_u (local.get $digit) (i32.const 9))
              (then (local.set $digit (i32.sub (local.get $digit) (i32.const 9)))))))
        (local.set $sum (i32.add (local.get $sum) (local.get $digit)))
        (local.set $count (i32.add (local.get $count) (i32.const 1)))
        (br $next_byte)))
    (i32.and
      (i32.ge_u (local.get $count) (i32.const 2))
      (i32.eqz (i32.rem_u (local.get $sum) (i32.const 10))))))
