import { RANGES, useRange } from "../lib/metrics";
import { setParams } from "../lib/route";
import { Segments } from "./Segments";

export function RangePicker() {
  return (
    <Segments
      label="Time range"
      value={useRange().since}
      options={RANGES.map(({ since }) => [since, since])}
      onChange={(range) => setParams({ range })}
    />
  );
}
