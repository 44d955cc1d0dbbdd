import type { Recommendation } from "../../api/insight";
import { Badge, type Tone } from "../../components/Badge";
import { Empty } from "../../components/States";
import { count, dateTime, share, words } from "../../lib/format";
import { href } from "../../lib/route";

const TONES: Record<string, Tone> = { disk_full: "bad", scale_up: "warn", hot_partition: "warn" };

export function AdviceList({ items }: { items: Recommendation[] }) {
  if (items.length === 0) {
    return (
      <Empty title="No advice right now">
        Advice appears when a forecast crosses a <a href={href("thresholds")}>threshold</a> with
        enough confidence.
      </Empty>
    );
  }
  return (
    <ul class="feed">
      {items.map(
        ({
          id,
          action,
          summary,
          reason,
          confidence,
          monthly_cost_change: cost,
          since,
          node,
          topic,
        }) => (
          <li key={id}>
            <div class="row">
              <Badge tone={TONES[action] ?? "info"}>{words(action)}</Badge>
              <strong>{summary}</strong>
            </div>
            <p>{reason}</p>
            <small class="links muted">
              <span>Confidence {share(confidence)}</span>
              {cost ? (
                <span>
                  {cost > 0 ? "Costs" : "Saves"} {count(Math.abs(cost))} per month
                </span>
              ) : null}
              <span>Since {dateTime(since)}</span>
              {node && <a href={href("topology", node)}>{node}</a>}
              {topic && <a href={href("topics", topic, { tab: "partitions" })}>{topic}</a>}
            </small>
          </li>
        ),
      )}
    </ul>
  );
}
