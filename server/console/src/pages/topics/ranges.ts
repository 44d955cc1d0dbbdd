// Key ranges. Their bounds are 64-bit hashes in hexadecimal, which a number cannot hold exactly.

import type { KeyRange, Partition, Topic } from "../../api/broker";

const HASHES = 2 ** 64;

function bounds({ first, last }: KeyRange): { start: bigint; end: bigint } {
  return { start: BigInt(`0x${first}`), end: BigInt(`0x${last}`) + 1n };
}

/** Returns the start and the size of a range, in percent of all keys. */
export function extent(range: KeyRange): { start: number; size: number } {
  const { start, end } = bounds(range);
  return { start: (Number(start) / HASHES) * 100, size: (Number(end - start) / HASHES) * 100 };
}

/** Returns the partitions whose key ranges are adjacent to this one. */
export function neighbours({ partitions }: Topic, range: KeyRange): Partition[] {
  const own = bounds(range);
  return partitions.filter(({ key_range }) => {
    const other = key_range && bounds(key_range);
    return other?.end === own.start || other?.start === own.end;
  });
}
