import { type Format, percent } from "../lib/format";

const WARN_PERCENT = 80;

interface Props {
  value: number | null | undefined;
  max?: number;
  format?: Format;
}

/** A number with a bar. Without `max`, it is a percentage that is highlighted when high. */
export function Meter({ value, max, format = percent }: Props) {
  const filled = Math.min(100, ((value ?? 0) / Math.max(max ?? 100, 1)) * 100);
  return (
    <span class={max === undefined && filled >= WARN_PERCENT ? "meter high" : "meter"}>
      <span>{format(value)}</span>
      <span class="track" aria-hidden="true">
        <span style={{ width: `${filled}%` }} />
      </span>
    </span>
  );
}
