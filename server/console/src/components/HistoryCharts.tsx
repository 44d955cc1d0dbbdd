import type { Metric, Rates } from "../api/insight";
import { METRICS } from "../lib/format";
import { timesOf, trimmed } from "../lib/metrics";
import type { Polled } from "../lib/poll";
import { Card } from "./Card";
import { Chart } from "./Chart";
import { Empty, Loaded } from "./States";

/** Chart titles, and the metrics of each chart. The metrics of a chart have the same unit. */
type Charts = Record<string, [Metric, ...Metric[]]>;

interface Props {
  from: Polled<Rates>;
  charts: Charts;
  /** Whether the subject reports no more, like a node that is down. */
  hasEnded?: boolean;
}

export function HistoryCharts({ from, charts, hasEnded }: Props) {
  return (
    <Loaded from={from} what="metrics">
      {(loaded) => {
        if (Object.keys(loaded.history.series).length === 0)
          return (
            <Empty title="Not permitted">These rates include topics that you may not see.</Empty>
          );
        const history = trimmed(loaded.history);
        return (
          <div class="grid">
            {Object.entries(charts).map(([title, metrics]) => (
              <Card key={title} title={title}>
                <Chart
                  label={title}
                  hasEnded={hasEnded}
                  times={timesOf(history)}
                  format={METRICS[metrics[0]].format}
                  lines={metrics.map((metric, index) => ({
                    label: METRICS[metric].label,
                    values: history.series[metric] ?? [],
                    color: index + 1,
                  }))}
                />
              </Card>
            ))}
          </div>
        );
      }}
    </Loaded>
  );
}
