import { query } from "../../api/client";
import type { History, Metric, Metrics, Prediction } from "../../api/insight";
import { Card } from "../../components/Card";
import { Chart } from "../../components/Chart";
import { Page } from "../../components/Page";
import { Segments } from "../../components/Segments";
import { Loaded, Notice, PartialNotice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { TopicPicker } from "../../components/TopicPicker";
import { byName, cluster } from "../../lib/cluster";
import { duration, METRICS, resourceName, share } from "../../lib/format";
import { timesOf } from "../../lib/metrics";
import { usePoll } from "../../lib/poll";
import { route, setParams } from "../../lib/route";
import { Models } from "./Models";

const RESOURCES = ["message_rate", "byte_rate", "cpu", "memory", "disk", "network"] as const;

/** Each horizon, with the history that is drawn before it. */
const HORIZONS = [
  { horizon: "1m", since: "5m", resolution: "1s" },
  { horizon: "5m", since: "15m", resolution: "1s" },
  { horizon: "1h", since: "3h", resolution: "1m" },
  { horizon: "6h", since: "24h", resolution: "1m" },
  { horizon: "24h", since: "7d", resolution: "1h" },
] as const;

interface ChartProps {
  resource: Metric;
  history: History | undefined;
  prediction: Prediction;
}

function ForecastChart({ resource, history, prediction }: ChartProps) {
  const points = prediction.points ?? [];
  const future = points.map(({ time }) => Date.parse(time) / 1000);
  const values = history?.series[resource] ?? [];
  const first = values.findIndex((value) => value !== null);
  const measured = (history && first >= 0 ? timesOf(history) : [])
    .map((time, index) => ({ time, value: values[index] ?? null }))
    .filter(({ time }, index) => index >= first && time < (future[0] ?? Infinity));
  const ahead = (field: "value" | "lower" | "upper") => [
    ...measured.map(() => null),
    ...points.map((point) => point[field]),
  ];
  return (
    <Chart
      label="measured values and forecast"
      height={300}
      format={METRICS[resource].format}
      times={[...measured.map(({ time }) => time), ...future]}
      lines={[
        { label: "Measured", color: 1, values: measured.map(({ value }) => value) },
        { label: "Forecast", color: 2, style: "dashed", values: ahead("value") },
        { label: "Upper", color: 2, style: "bound", values: ahead("upper") },
        { label: "Lower", color: 2, style: "bound", values: ahead("lower") },
      ]}
    />
  );
}

export function Forecasts() {
  const { params } = route.use();
  const resource = RESOURCES.find((one) => one === params.resource) ?? RESOURCES[0];
  const { horizon, since, resolution } =
    HORIZONS.find((one) => one.horizon === params.horizon) ?? HORIZONS[1];
  const hasTopics = resource === "message_rate" || resource === "byte_rate";
  const topic = hasTopics ? params.topic : undefined;
  const node = topic ? undefined : params.node;
  const polled = usePoll<Prediction>(
    `ai/predictions${query({ resource, horizon, topic, node })}`,
    // The node fits the model of a topic or a node for each request.
    topic || node ? 15_000 : 5000,
  );
  const past = usePoll<Metrics>(
    `health/metrics${query({ since, resolution, topic, node, limit: 1 })}`,
    5000,
  );
  const nodes =
    cluster
      .use()
      .data?.nodes.map(({ node_id }) => node_id)
      .sort(byName) ?? [];
  const { format } = METRICS[resource];
  return (
    <Page
      title="Forecasts"
      about="The shaded band is the 90% prediction interval."
      actions={
        <Segments
          label="Horizon"
          value={horizon}
          options={HORIZONS.map((one) => [one.horizon, one.horizon])}
          onChange={(next) => setParams({ horizon: next })}
        />
      }
    >
      <div class="row">
        <Segments
          label="Resource"
          value={resource}
          options={RESOURCES.map((one) => [one, resourceName(one)])}
          onChange={(next) => setParams({ resource: next })}
        />
        <select
          aria-label="Node"
          value={node ?? ""}
          onChange={(event) => setParams({ node: event.currentTarget.value, topic: undefined })}
        >
          <option value="">All nodes</option>
          {nodes.map((name) => (
            <option key={name} value={name}>
              {name}
            </option>
          ))}
        </select>
        {hasTopics && (
          <TopicPicker
            key={topic}
            initial={topic}
            submit="Apply"
            onPick={(next) => setParams({ topic: next, node: undefined })}
          />
        )}
      </div>
      <Loaded from={polled} what="the forecast">
        {(prediction) => (
          <>
            <PartialNotice of={prediction} />
            {prediction.status === "learning" ? (
              <Notice tone="info">
                <strong>Still learning.</strong> There is too little history for this forecast, or
                its interval is too wide to be useful. Try a shorter horizon.
              </Notice>
            ) : (
              <Stats
                items={[
                  [
                    `Expected in ${horizon}`,
                    format(prediction.value),
                    `${format(prediction.lower)} to ${format(prediction.upper)} at that time`,
                  ],
                  ["Peak", format(prediction.peak), `Upper estimate within ${horizon}`],
                  [
                    "Low",
                    format(Math.min(...(prediction.points ?? []).map(({ lower }) => lower))),
                    `Lower estimate within ${horizon}`,
                  ],
                  [
                    "Confidence",
                    share(prediction.confidence),
                    prediction.model && `Model: ${prediction.model}`,
                  ],
                  [
                    "Period",
                    prediction.period_seconds
                      ? duration(Math.round(prediction.period_seconds))
                      : "None found",
                  ],
                ]}
              />
            )}
            {past.error && (
              <Notice tone="warn" about="request">
                <strong>Could not load the history.</strong> {past.error.message}
              </Notice>
            )}
            <Card title={`${resourceName(resource)} of ${topic ?? node ?? "the cluster"}`}>
              <ForecastChart
                resource={resource}
                history={past.data?.history}
                prediction={prediction}
              />
            </Card>
          </>
        )}
      </Loaded>
      <Models />
    </Page>
  );
}
