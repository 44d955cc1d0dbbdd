import { Card } from "../../components/Card";
import { type Fact, Facts } from "../../components/Facts";
import { bytes, count, words } from "../../lib/format";
import { usePoll } from "../../lib/poll";

interface Metrics {
  node_id: string;
  memory?: {
    limit_bytes: number;
    used_bytes: number;
    pressure: string;
    parts: Record<string, number>;
    rejections: number;
  } | null;
}

/** The memory of the node that serves the page, by part. */
export function Memory() {
  const metrics = usePoll<Metrics>("metrics?format=json", 10_000).data;
  if (!metrics?.memory) return null;
  const { memory } = metrics;
  const parts = Object.entries(memory.parts).sort(([, a], [, b]) => b - a);
  return (
    <Card title={`Memory of ${metrics.node_id}`}>
      <Facts
        items={[
          ["In use", `${bytes(memory.used_bytes)} of ${bytes(memory.limit_bytes)}`],
          ["Pressure", words(memory.pressure)],
          ["Rejected requests", count(memory.rejections)],
          ...parts.map(([name, size]): Fact => [words(name), bytes(size)]),
        ]}
      />
    </Card>
  );
}
