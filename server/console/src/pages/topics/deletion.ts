// Estimates the messages that new settings of a topic delete, in the same way as `sprawlctl`.

import type { Fetched, Topic } from "../../api/broker";
import { get, path, query } from "../../api/client";
import type { Scalar } from "../../lib/fields";
import { count, plural } from "../../lib/format";
import { limitOf, withUnit } from "../../lib/units";

/** Returns a sentence for each loss that the changes may cause. */
export async function describeDeletion(
  name: string,
  changes: Record<string, Scalar>,
): Promise<string[]> {
  const seconds = limitOf(changes.retention, "seconds");
  const size = limitOf(changes.retention_bytes, "bytes");
  const limits = [];
  if (seconds !== Infinity) limits.push(`a retention of ${withUnit(changes.retention, "seconds")}`);
  if (size !== Infinity)
    limits.push(`a size limit of ${withUnit(changes.retention_bytes, "bytes")}`);
  const compacts = changes.compaction === true;
  if (limits.length === 0 && !compacts) return [];

  // A topic that cannot be read must still be configurable.
  const topic = await get<Topic>(path`topics/${name}`).catch(() => undefined);
  const total = topic?.message_count ?? NaN;
  if (total === 0) return [];
  const losses = compacts ? ["Compaction deletes all but the newest message of each key."] : [];
  if (limits.length === 0) return losses;

  const deleted = topic ? await countDeleted(topic, seconds, size).catch(() => NaN) : NaN;
  if (deleted === 0) return losses;
  const effect = Number.isNaN(deleted)
    ? "may delete messages, which cannot be counted"
    : `deletes about ${count(deleted)} of ${plural(total, "message")}`;
  return [`With ${limits.join(" and ")}, this ${effect}.`, ...losses];
}

/** Returns NaN if a limit or the state of a partition is unknown. */
async function countDeleted(topic: Topic, seconds: number, sizeMax: number): Promise<number> {
  if (Number.isNaN(seconds) || Number.isNaN(sizeMax)) return NaN;
  let deleted = 0;
  for (const { partition, serving, message_count: held, start_offset, bytes } of topic.partitions) {
    if (!serving || held === null || start_offset === null || bytes === null) return NaN;
    if (held === 0) continue;
    const firstKept =
      seconds === Infinity ? start_offset : await offsetAtAge(topic.name, partition, seconds);
    const bySize = bytes > sizeMax ? Math.ceil((held * (bytes - sizeMax)) / bytes) : 0;
    deleted += Math.min(held, Math.max(bySize, firstKept - start_offset));
  }
  return deleted;
}

/** Returns the offset of a partition's first message that is at most `seconds` old. */
async function offsetAtAge(topic: string, partition: number, seconds: number): Promise<number> {
  const at = new Date(Math.max(Date.now() - seconds * 1000, 0)).toISOString();
  const read = await get<Fetched>(
    path`topics/${topic}/messages` + query({ partition, at, max: 1 }),
  );
  return read.messages[0]?.offset ?? read.next_offset;
}
