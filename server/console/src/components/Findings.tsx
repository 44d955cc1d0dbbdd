import type { Incident } from "../api/broker";
import { nodeHealth } from "../lib/cluster";
import { plural } from "../lib/format";
import { href, route } from "../lib/route";
import { Prose } from "./Prose";
import { Notice } from "./States";

/** The page with the details of a finding, by its code. */
const PAGES: Record<string, [section: string, label: string]> = {
  replicas_damaged: ["storage", "Show the damage"],
  partitions_damaged: ["storage", "Show the damage"],
  nodes_down: ["topology", "Show the nodes"],
  no_cluster_leader: ["topology", "Show the nodes"],
  partitions_leaderless: ["topology", "Show the nodes"],
  partitions_frozen: ["topology", "Show the nodes"],
  partitions_stranded: ["topology", "Show the nodes"],
  partitions_lost: ["topology", "Show the partitions"],
  zones_uneven: ["topology", "Show the risks"],
  replicas_behind: ["topology", "Show the nodes"],
  messages_dropped: ["mqtt", "Show the sessions"],
  jobs_failed: ["jobs", "Show the jobs"],
  jobs_stalled: ["jobs", "Show the jobs"],
  connectors_failing: ["connectors", "Show the connectors"],
  mirrors_failing: ["mirrors", "Show the mirrors"],
  switchovers_stuck: ["mirrors", "Show the mirrors"],
  backups_failing: ["backups", "Show the backups"],
  disk_filling: ["warnings", "Show the warnings"],
  unread_expiring: ["warnings", "Show the warnings"],
  consumer_stalled: ["warnings", "Show the warnings"],
  topic_silent: ["warnings", "Show the warnings"],
  disk_slow: ["warnings", "Show the warnings"],
  link_slow: ["warnings", "Show the warnings"],
  hot_key: ["warnings", "Show the warnings"],
};

/** The warnings that can make any page slow or incomplete. */
const OUTAGES = [
  "nodes_down",
  "node_not_registered",
  "partitions_leaderless",
  "partitions_frozen",
  "partitions_stranded",
  "partitions_lost",
];

const isOutage = ({ code }: Incident) => OUTAGES.includes(code);
const isCritical = ({ status }: Incident) => status === "critical";

function Reference({ code }: { code: string }) {
  const page = PAGES[code];
  const { section } = route.use();
  return (
    <>
      <code>{code}</code> {page && page[0] !== section && <a href={href(page[0])}>{page[1]}</a>}
    </>
  );
}

function Explanation({ of: { code, cause, effect, remedy, symptoms } }: { of: Incident }) {
  return (
    <div class="incident">
      <div class="cause">
        <strong>
          <Prose text={cause} />
        </strong>{" "}
        <Reference code={code} />
      </div>
      {effect && (
        <div>
          <strong>Effect:</strong> <Prose text={effect} />.
        </div>
      )}
      {remedy && (
        <div>
          <strong>Remedy:</strong> <Prose text={remedy} />.
        </div>
      )}
      {symptoms.length > 0 && (
        <details>
          <summary>{plural(symptoms.length, "symptom")}</summary>
          <ul>
            {symptoms.map((symptom) => (
              <li key={symptom.detail}>
                <Prose text={symptom.detail} /> <Reference code={symptom.code} />
              </li>
            ))}
          </ul>
        </details>
      )}
    </div>
  );
}

/** A node's health findings, with one notice for each root cause and the critical ones first. */
export function Findings({ showsAll }: { showsAll: boolean }) {
  const health = nodeHealth.use();
  const all = health?.incidents ?? [];
  const incidents = all.filter((one) => showsAll || isCritical(one) || isOutage(one));
  incidents.sort((a, b) => Number(isCritical(b)) - Number(isCritical(a)));
  return incidents.map((incident, index) => (
    <Notice key={`${incident.code}/${index}`} tone={isCritical(incident) ? "bad" : "warn"}>
      <Explanation of={incident} />
    </Notice>
  ));
}
