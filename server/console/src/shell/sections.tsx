import type { ComponentChildren } from "preact";
import type { ClusterAccess } from "../api/security";
import type { IconName } from "../components/Icon";
import { hasAccess } from "../lib/session";
import { BackupPage } from "../pages/backups/Backup";
import { Backups } from "../pages/backups/Backups";
import { Clients } from "../pages/Clients";
import { Group } from "../pages/groups/Group";
import { Groups } from "../pages/groups/Groups";
import { Advice } from "../pages/insight/Advice";
import { Anomalies } from "../pages/insight/Anomalies";
import { Forecasts } from "../pages/insight/Forecasts";
import { Thresholds } from "../pages/insight/Thresholds";
import { Warnings } from "../pages/insight/Warnings";
import { DeadLetters, DeadLetterTopic } from "../pages/DeadLetters";
import { Messages } from "../pages/Messages";
import { MirrorPage } from "../pages/mirrors/Mirror";
import { Mirrors } from "../pages/mirrors/Mirrors";
import { Mqtt } from "../pages/mqtt/Mqtt";
import { SessionPage } from "../pages/mqtt/Session";
import { Overview } from "../pages/Overview";
import { Schemas } from "../pages/schemas/Schemas";
import { Subject } from "../pages/schemas/Subject";
import { Access } from "../pages/security/Access";
import { Audit } from "../pages/security/Audit";
import { Encryption } from "../pages/security/Encryption";
import { Quotas } from "../pages/security/Quotas";
import { Storage } from "../pages/storage/Storage";
import { ConnectorPage } from "../pages/streams/Connector";
import { Connectors } from "../pages/streams/Connectors";
import { JobPage } from "../pages/streams/Job";
import { Jobs } from "../pages/streams/Jobs";
import { Sql } from "../pages/streams/Sql";
import { Subscription } from "../pages/subscriptions/Subscription";
import { Subscriptions } from "../pages/subscriptions/Subscriptions";
import { Topic } from "../pages/topics/Topic";
import { Topics } from "../pages/topics/Topics";
import { NodePage } from "../pages/topology/Node";
import { Topology } from "../pages/topology/Topology";

interface Section {
  id: IconName;
  label: string;
  group: string;
  /** The key that opens the section after `g`. */
  key: string;
  /** The access to the cluster without which the section is not listed. */
  needs?: ClusterAccess;
  page: (name: string) => ComponentChildren;
}

export const SECTIONS: Section[] = [
  {
    id: "overview",
    label: "Overview",
    group: "Cluster",
    key: "o",
    needs: "monitor",
    page: () => <Overview />,
  },
  {
    id: "topology",
    label: "Topology",
    group: "Cluster",
    key: "n",
    needs: "monitor",
    page: (name) => (name ? <NodePage name={name} /> : <Topology />),
  },
  {
    id: "clients",
    label: "Clients",
    group: "Cluster",
    key: "y",
    needs: "monitor",
    page: () => <Clients />,
  },
  {
    id: "storage",
    label: "Storage",
    group: "Cluster",
    key: "b",
    needs: "monitor",
    page: () => <Storage />,
  },
  {
    id: "backups",
    label: "Backups",
    group: "Cluster",
    key: "p",
    needs: "monitor",
    page: (name) => (name ? <BackupPage name={name} /> : <Backups />),
  },
  {
    id: "mirrors",
    label: "Mirrors",
    group: "Cluster",
    key: "w",
    needs: "monitor",
    page: (name) => (name ? <MirrorPage name={name} /> : <Mirrors />),
  },
  {
    id: "topics",
    label: "Topics",
    group: "Messaging",
    key: "t",
    page: (name) => (name ? <Topic name={name} /> : <Topics />),
  },
  {
    id: "subscriptions",
    label: "Subscriptions",
    group: "Messaging",
    key: "s",
    page: (name) => (name ? <Subscription id={name} /> : <Subscriptions />),
  },
  {
    id: "consumer-groups",
    label: "Consumer groups",
    group: "Messaging",
    key: "c",
    page: (name) => (name ? <Group id={name} /> : <Groups />),
  },
  {
    id: "messages",
    label: "Messages",
    group: "Messaging",
    key: "m",
    page: (name) => <Messages name={name} />,
  },
  {
    id: "dead-letters",
    label: "Dead letters",
    group: "Messaging",
    key: "d",
    page: (name) => (name ? <DeadLetterTopic name={name} /> : <DeadLetters />),
  },
  {
    id: "mqtt",
    label: "MQTT",
    group: "Messaging",
    key: "i",
    needs: "monitor",
    page: (name) => (name ? <SessionPage id={name} /> : <Mqtt />),
  },
  {
    id: "sql",
    label: "SQL",
    group: "Processing",
    key: "x",
    page: () => <Sql />,
  },
  {
    id: "jobs",
    label: "Jobs",
    group: "Processing",
    key: "j",
    page: (name) => (name ? <JobPage name={name} /> : <Jobs />),
  },
  {
    id: "connectors",
    label: "Connectors",
    group: "Processing",
    key: "k",
    page: (name) => (name ? <ConnectorPage name={name} /> : <Connectors />),
  },
  {
    id: "schemas",
    label: "Schemas",
    group: "Processing",
    key: "v",
    page: (name) => (name ? <Subject name={name} /> : <Schemas />),
  },
  {
    id: "warnings",
    label: "Warnings",
    group: "Insight",
    key: "z",
    page: () => <Warnings />,
  },
  {
    id: "forecasts",
    label: "Forecasts",
    group: "Insight",
    key: "f",
    needs: "monitor",
    page: () => <Forecasts />,
  },
  {
    id: "anomalies",
    label: "Anomalies",
    group: "Insight",
    key: "a",
    needs: "monitor",
    page: () => <Anomalies />,
  },
  {
    id: "advice",
    label: "Advice",
    group: "Insight",
    key: "r",
    needs: "monitor",
    page: () => <Advice />,
  },
  {
    id: "thresholds",
    label: "Thresholds",
    group: "Insight",
    key: "h",
    needs: "monitor",
    page: () => <Thresholds />,
  },
  {
    id: "access",
    label: "Access",
    group: "Security",
    key: "u",
    needs: "admin",
    page: () => <Access />,
  },
  {
    id: "quotas",
    label: "Quotas",
    group: "Security",
    key: "q",
    needs: "monitor",
    page: () => <Quotas />,
  },
  {
    id: "audit",
    label: "Audit log",
    group: "Security",
    key: "l",
    needs: "admin",
    page: () => <Audit />,
  },
  {
    id: "encryption",
    label: "Encryption",
    group: "Security",
    key: "e",
    needs: "monitor",
    page: () => <Encryption />,
  },
];

/** Returns the sections that the signed-in principal may use. */
export function listedSections(): Section[] {
  return SECTIONS.filter(({ needs = "none" }) => hasAccess(needs));
}
