import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { Value } from "../api/insight";
import { byteRate, dateTime, type Format } from "../lib/format";
import { theme } from "../lib/theme";

export interface Line {
  label: string;
  values: Value[];
  /** One of the three chart colors of the theme. */
  color: number;
  /** The area between a `bound` and the next one is shaded. */
  style?: "dashed" | "bound";
}

interface Props {
  label: string;
  times: number[];
  lines: Line[];
  format: Format;
  height?: number;
  /** Whether the lines end in the past, so that there is no current value. */
  hasEnded?: boolean;
}

const DAY_SECONDS = 86_400;

/** Distances between axis ticks that give round labels. */
const TIME_STEPS = [1, 60]
  .flatMap((unit) => [1, 2, 5, 10, 15, 30].map((step) => step * unit))
  .concat([1, 2, 3, 6, 12, 24, 48, 168].map((hours) => hours * 3600));
const BYTE_STEPS = [0, 1, 2, 3, 4].flatMap((power) =>
  [1, 2, 5, 10, 20, 50, 100, 200, 512].map((step) => step * 1024 ** power),
);

function timeTicks(_plot: uPlot, ticks: number[], _axis: number, _space: number, step: number) {
  const [from, to] =
    step >= DAY_SECONDS ? [5, 10] : step >= 6 * 3600 ? [5, 16] : step >= 60 ? [11, 16] : [11, 19];
  return ticks.map((tick) => dateTime(tick * 1000).slice(from, to));
}

function options({ lines, format }: Props, element: HTMLElement): Omit<uPlot.Options, "height"> {
  const css = getComputedStyle(element);
  const color = (name: string) => css.getPropertyValue(`--${name}`).trim();
  const axis = { stroke: color("muted"), font: `11px ${css.fontFamily}`, ticks: { show: false } };
  const bound = lines.findIndex(({ style }) => style === "bound");
  return {
    width: element.clientWidth,
    padding: [10, 22, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: { y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.1 : 1] } },
    axes: [
      { ...axis, grid: { show: false }, space: 70, size: 30, incrs: TIME_STEPS, values: timeTicks },
      {
        ...axis,
        grid: { stroke: color("line"), width: 1 },
        size: format === byteRate ? 80 : 60,
        ...(format === byteRate && { incrs: BYTE_STEPS }),
        values: (_plot, ticks) => ticks.map(format),
      },
    ],
    series: [
      {},
      ...lines.map((line, index) => ({
        stroke: color(`chart-${line.color}`),
        fill: index === 0 ? `${color(`chart-${line.color}`)}18` : undefined,
        width: line.style === "bound" ? 0 : 1.6,
        dash: line.style === "dashed" ? [6, 4] : undefined,
        points: { size: 4 },
        ...(line.style && { points: { show: false } }),
      })),
    ],
    bands:
      bound < 0
        ? []
        : [
            {
              series: [bound + 1, bound + 2],
              fill: `${color(`chart-${lines[bound]?.color ?? 1}`)}33`,
            },
          ],
  };
}

/** A time series chart. The legend shows the values under the pointer, or else the latest. */
export function Chart(props: Props) {
  const { label, times, lines, format, height = 180, hasEnded } = props;
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const [cursor, setCursor] = useState<number | null>(null);
  const data: uPlot.AlignedData = [
    times,
    ...lines.map(({ values }) => times.map((_, at) => values[at] ?? null)),
  ];

  useEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const hooks = { setCursor: [(moved: uPlot) => setCursor(moved.cursor.idx ?? null)] };
    const created = (plot.current = new uPlot(
      { ...options(props, parent), height, hooks },
      data,
      parent,
    ));
    const observer = new ResizeObserver(() =>
      created.setSize({ width: parent.clientWidth, height }),
    );
    observer.observe(parent);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [theme.use(), lines.map((line) => line.label).join(), format, height]);
  useEffect(() => plot.current?.setData(data), [times, lines]);

  const time = cursor === null ? undefined : times[cursor];
  const hasData = lines.some(({ values }) => values.some((value) => value !== null));
  const shownValue = ({ values }: Line) => {
    if (cursor !== null) return values[cursor];
    return hasEnded ? null : values.findLast((value) => value !== null);
  };
  return (
    <div class="chart">
      <ul class="legend">
        {lines.map((line) => (
          <li key={line.label}>
            <span class={`swatch color-${line.color} ${line.style ?? ""}`} />
            {line.label} <strong>{format(shownValue(line))}</strong>
          </li>
        ))}
        {time !== undefined && <li class="when">{dateTime(time * 1000)}</li>}
      </ul>
      <div
        ref={element}
        class="plot"
        style={{ height: `${height}px` }}
        role="img"
        aria-label={`Chart: ${label}`}
      />
      {!hasData && <p class="no-data muted">No samples in this range yet</p>}
    </div>
  );
}
