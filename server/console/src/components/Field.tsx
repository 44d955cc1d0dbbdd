import { useId, useState } from "preact/hooks";
import { scalar } from "../lib/fields";
import { TIME_ZONE_HINT } from "../lib/format";
import { type Unit, withUnit } from "../lib/units";

/** A text area grows with its lines up to this height. */
const GROWN_ROWS_MAX = 12;
const EXAMPLES: Record<Unit, string> = { seconds: "12h or 30d", bytes: "1MiB or 10GiB" };

interface Props {
  name: string;
  label: string;
  initial?: string;
  hint?: string;
  /** Makes the field a duration or a size, with a hint that gives the unit of a plain number. */
  unit?: Unit;
  placeholder?: string;
  isRequired?: boolean;
  /** Makes the field a list of choices. */
  options?: [value: string, label: string][];
  /** Makes the field a text area. */
  rows?: number;
  /** Makes the field a local date and time. */
  isTime?: boolean;
  /** Hides the text. The value tells a password manager what the field holds. */
  secret?: "current-password" | "new-password" | "off";
  autocomplete?: string;
  onChange?: (value: string) => void;
}

function unitHint(text: string, unit: Unit): string {
  const value = scalar(text);
  if (typeof value === "number") return `Without a unit, this is ${withUnit(value, unit)}.`;
  return `Such as ${EXAMPLES[unit]}.`;
}

export function Field({
  name,
  label,
  initial = "",
  hint: ownHint,
  unit,
  placeholder,
  isRequired,
  options,
  rows,
  isTime,
  secret,
  autocomplete = "off",
  onChange,
}: Props) {
  const id = useId();
  const [value, setValue] = useState(initial);
  const hints = [unit && unitHint(value, unit), isTime && TIME_ZONE_HINT, ownHint];
  const hint = hints.filter(Boolean).join(" ") || undefined;
  const shared = {
    id,
    name,
    value,
    required: isRequired,
    "aria-describedby": hint && `${id}-hint`,
    onInput: (event: { currentTarget: { value: string } }) => {
      setValue(event.currentTarget.value);
      onChange?.(event.currentTarget.value);
    },
  };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {options ? (
        <select {...shared}>
          {options.map(([option, text]) => (
            <option key={option} value={option}>
              {text}
            </option>
          ))}
        </select>
      ) : rows ? (
        <textarea
          {...shared}
          rows={Math.max(rows, value.split("\n", GROWN_ROWS_MAX).length)}
          placeholder={placeholder}
          spellcheck={false}
        />
      ) : isTime ? (
        <input {...shared} type="datetime-local" step={1} />
      ) : secret ? (
        <input {...shared} type="password" autocomplete={secret} />
      ) : (
        <input
          {...shared}
          placeholder={placeholder}
          autocomplete={autocomplete}
          spellcheck={false}
        />
      )}
      {hint && (
        <small id={`${id}-hint`} class="muted">
          {hint}
        </small>
      )}
    </div>
  );
}
