// The status and the owner of a job, connector or mirror, and the buttons that change them.

import { path, send, toError } from "../../api/client";
import type { Owned } from "../../api/owners";
import { Badge, type Tone } from "../../components/Badge";
import { openDialog } from "../../components/Dialog";
import type { Fact } from "../../components/Facts";
import { Form, Losses } from "../../components/Form";
import { Prose } from "../../components/Prose";
import { Notice } from "../../components/States";
import type { Column } from "../../components/Table";
import { toast } from "../../components/Toast";
import { words } from "../../lib/format";
import { refreshAll } from "../../lib/poll";
import { href } from "../../lib/route";
import { hasAccess, identity } from "../../lib/session";

type Section = "jobs" | "connectors" | "mirrors";

interface Process {
  name: string;
  status: string;
  error: string | null;
  stalled?: boolean;
}

const TONES: Record<string, Tone> = {
  running: "good",
  mirroring: "good",
  complete: "good",
  paused: "plain",
  promoted: "plain",
  failed: "bad",
};

/** A job that is stalled also runs, but must not look healthy. */
function shownStatus({ status, stalled }: Pick<Process, "status" | "stalled">): string {
  return stalled ? "stalled" : status;
}

export function Status({ of }: { of: Pick<Process, "status" | "stalled"> }) {
  const status = shownStatus(of);
  return <Badge tone={TONES[status] ?? "warn"}>{words(status)}</Badge>;
}

export function LastError({ of: { status, error } }: { of: Process }) {
  return error ? (
    <Notice tone={status === "failed" ? "bad" : "warn"}>
      <Prose text={error} />
    </Notice>
  ) : null;
}

/** The first two columns of a list: the name as a link, and the status. */
export function statusColumns<T extends Process>(section: Section): Column<T>[] {
  return [
    {
      title: "Name",
      value: ({ name }) => name,
      cell: ({ name }) => <a href={href(section, name)}>{name}</a>,
    },
    { title: "Status", value: shownStatus, cell: (one) => <Status of={one} /> },
  ];
}

interface PauseProps {
  section: Section;
  of: Process;
  /** The failures that a resume accepts, if they are not just the error of the whole. */
  failures?: string[];
}

export function PauseButton({ section, of: { name, status, error }, failures }: PauseProps) {
  const verb = status === "paused" || status === "failed" ? "Resume" : "Pause";
  const action = async () => {
    await send("POST", path`${section}/${name}/${verb.toLowerCase()}`);
    return `${verb}d ${name}.`;
  };
  const change = () =>
    void action()
      .then(toast, (thrown: unknown) => toast(`${verb} failed: ${toError(thrown).message}`))
      .finally(refreshAll);
  const accepted = failures ?? (status === "failed" && error ? [error] : []);
  const confirm = () =>
    openDialog(
      `Resume ${name}`,
      <Form submit="Resume" action={action} confirm={name} isDangerous>
        <p>It has stopped for a decision. If messages were lost, it continues without them.</p>
        <Losses sentences={accepted} />
      </Form>,
    );
  return (
    <button onClick={verb === "Resume" && accepted.length > 0 ? confirm : change}>{verb}</button>
  );
}

function openTakeOver(section: Section, name: string): void {
  const action = async () => {
    await send("POST", path`${section}/${name}/take-ownership`);
    return `You own ${name}.`;
  };
  openDialog(
    `Take over ${name}`,
    <Form submit="Take over" action={action}>
      <p>It then runs under your grants and quotas, also if it is suspended now.</p>
    </Form>,
  );
}

/** The owner, if authentication is on, and the quotas that limit the rate. */
export function ownerFacts(section: Section, one: Process & Owned): Fact[] {
  const me = identity.get();
  const mayTake = one.owner !== me?.principal || one.suspension;
  const isOffered =
    mayTake && one.status !== "promoted" && (section === "jobs" || hasAccess("admin"));
  const owner = (
    <>
      {one.owner ?? "None"}{" "}
      {isOffered && <button onClick={() => openTakeOver(section, one.name)}>Take over</button>}
    </>
  );
  return [
    ["Owner", me?.authentication ? owner : null],
    ["Rate quotas", one.rate_quotas.join(", ") || null],
  ];
}
