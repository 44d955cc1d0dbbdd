import type { Health } from "../api/broker";
import { words } from "../lib/format";
import { href } from "../lib/route";
import { Notice } from "./States";

type Finding = Health["findings"][number];

/** The page with the details of a finding, by its code. */
const PAGES: Record<string, [section: string, label: string]> = {
  replicas_damaged: ["storage", "Show the damage"],
  partitions_damaged: ["storage", "Show the damage"],
  partitions_leaderless: ["topology", "Show the nodes"],
  partitions_frozen: ["topology", "Show the nodes"],
  replicas_behind: ["topology", "Show the nodes"],
  messages_dropped: ["mqtt", "Show the sessions"],
  jobs_failed: ["jobs", "Show the jobs"],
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

const isCritical = ({ status }: Finding) => status === "critical";

/** A node's health findings, the critical ones first. */
export function Findings({ items }: { items: Finding[] }) {
  const sorted = [...items].sort((a, b) => Number(isCritical(b)) - Number(isCritical(a)));
  return sorted.map((finding) => {
    const { code, subject, detail } = finding;
    const page = PAGES[code];
    return (
      <Notice key={detail} tone={isCritical(finding) ? "bad" : "warn"}>
        <strong>{words(subject)}:</strong> {detail} <code>{code}</code>{" "}
        {page && <a href={href(page[0])}>{page[1]}</a>}
      </Notice>
    );
  });
}
