// The status of a job, connector or mirror, and the button that changes it.

import { path, send, toError } from "../../api/client";
import { Badge, type Tone } from "../../components/Badge";
import { Notice } from "../../components/States";
import type { Column } from "../../components/Table";
import { toast } from "../../components/Toast";
import { words } from "../../lib/format";
import { refreshAll } from "../../lib/poll";
import { href } from "../../lib/route";

type Section = "jobs" | "connectors" | "mirrors";

interface Process {
  name: string;
  status: string;
  error: string | null;
}

const TONES: Record<string, Tone> = {
  running: "good",
  mirroring: "good",
  paused: "plain",
  promoted: "plain",
  failed: "bad",
};

export function Status({ of: { status } }: { of: Pick<Process, "status"> }) {
  return <Badge tone={TONES[status] ?? "warn"}>{words(status)}</Badge>;
}

export function LastError({ of: { status, error } }: { of: Process }) {
  return error ? <Notice tone={status === "failed" ? "bad" : "warn"}>{error}</Notice> : null;
}

/** The first two columns of a list: the name as a link, and the status. */
export function statusColumns<T extends Process>(section: Section): Column<T>[] {
  return [
    {
      title: "Name",
      value: ({ name }) => name,
      cell: ({ name }) => <a href={href(section, name)}>{name}</a>,
    },
    { title: "Status", value: ({ status }) => status, cell: (one) => <Status of={one} /> },
  ];
}

export function PauseButton({ section, of: { name, status } }: { section: Section; of: Process }) {
  const verb = status === "paused" || status === "failed" ? "Resume" : "Pause";
  const change = () =>
    send("POST", path`${section}/${name}/${verb.toLowerCase()}`)
      .then(
        () => toast(`${verb}d ${name}.`),
        (thrown: unknown) => toast(`${verb} failed: ${toError(thrown).message}`),
      )
      .finally(refreshAll);
  return <button onClick={() => void change()}>{verb}</button>;
}
