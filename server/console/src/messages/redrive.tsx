import { path, send, toError } from "../api/client";
import { openDialog } from "../components/Dialog";
import { Field } from "../components/Field";
import { Form, type Read } from "../components/Form";
import { scalar } from "../lib/fields";
import { count, plural } from "../lib/format";
import { reloadMessages } from "./changes";
import type { Chosen } from "./useSelection";

interface Redriven {
  redriven: number;
  left: number;
  missing_topics?: string[];
  not_found?: number[];
  outdated?: number;
  unverified?: number;
}

function summary(results: Redriven[]): string {
  const sum = (of: (result: Redriven) => number | undefined) =>
    results.reduce((all, one) => all + (of(one) ?? 0), 0);
  const missing = new Set(results.flatMap((one) => one.missing_topics ?? []));
  const gone = sum((one) => one.not_found?.length);
  const outdated = sum((one) => one.outdated);
  const unverified = sum((one) => one.unverified);
  const redriven = sum((one) => one.redriven);
  const sentences = [
    `Redrove ${plural(redriven, "message")}; ${count(results.at(-1)?.left)} left.`,
    missing.size && `Skipped those of missing topics: ${[...missing].join(", ")}.`,
    gone && `${count(gone)} had already been moved or removed.`,
    outdated && `Removed ${count(outdated)} whose key has a newer message.`,
    unverified &&
      `Kept ${count(unverified)} that may be older than the key's last change; publish again or purge.`,
  ];
  return sentences.filter(Boolean).join(" ");
}

async function redrive(name: string, requests: object[]): Promise<string> {
  const results: Redriven[] = [];
  try {
    for (const body of requests)
      results.push(await send("POST", path`topics/${name}/redrive`, body));
    return summary(results);
  } catch (cause) {
    if (results.length === 0) throw cause;
    throw new Error(`${summary(results)} The rest failed: ${toError(cause).message}`, { cause });
  } finally {
    reloadMessages();
  }
}

function Recipients() {
  return (
    <Field
      name="to"
      label="Deliver to"
      initial="failed"
      options={[
        ["failed", "The subscription or connector that failed"],
        ["all", "Every consumer of the topic"],
      ]}
      hint="With every consumer, jobs and sinks also process them a second time."
    />
  );
}

export function openRedrive(name: string): void {
  const action = (read: Read) => redrive(name, [{ max: scalar(read("max")), to: read("to") }]);
  openDialog(
    `Redrive ${name}`,
    <Form submit="Redrive" action={action}>
      <p>Publishes the oldest dead letters to their original topic again, and removes them here.</p>
      <Recipients />
      <Field
        name="max"
        label="Maximum number of messages"
        initial="100"
        hint="From 1 to 1000."
        isRequired
      />
    </Form>,
  );
}

export function openRedriveChosen(name: string, chosen: Chosen[]): void {
  const requests = [...new Set(chosen.map((one) => one.partition))].map((partition) => ({
    partition,
    offsets: chosen.filter((one) => one.partition === partition).map((one) => one.offset),
  }));
  const action = (read: Read) => {
    const bodies = requests.map((request) => ({ ...request, to: read("to") }));
    return redrive(name, bodies);
  };
  openDialog(
    `Redrive ${plural(chosen.length, "message")}`,
    <Form submit="Redrive" action={action}>
      <p>
        Publishes the selected dead letters to their original topic again, and removes them here.
        The other dead letters stay.
      </p>
      <Recipients />
    </Form>,
  );
}
