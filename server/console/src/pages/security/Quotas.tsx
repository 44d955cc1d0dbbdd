import { path, send } from "../../api/client";
import type { Quota, QuotaLimit } from "../../api/security";
import { openDialog } from "../../components/Dialog";
import { Field } from "../../components/Field";
import { Form, type Read } from "../../components/Form";
import { Page } from "../../components/Page";
import { type Column, numberColumn } from "../../components/Table";
import { differing, limitOrNone, list } from "../../lib/fields";
import { byteRate, bytes, count, type Format, rate } from "../../lib/format";
import { hasAccess } from "../../lib/session";
import { RecordList, RowActions, textColumn } from "./parts";

const LIMITS: [name: QuotaLimit, label: string, format: Format, usage?: keyof Quota["usage"]][] = [
  ["publish_messages_per_second", "Published messages per second", rate],
  ["publish_bytes_per_second", "Published bytes per second", byteRate],
  ["consume_messages_per_second", "Consumed messages per second", rate],
  ["consume_bytes_per_second", "Consumed bytes per second", byteRate],
  ["max_connections", "Connections", count, "connections"],
  ["max_topics", "Number of topics", count, "topics"],
  ["max_stored_bytes", "Stored bytes", bytes, "stored_bytes"],
];

/** Opens the form for a new quota, or for an existing one. */
function openQuota(quota?: Quota): void {
  const save = async (read: Read) => {
    const name = quota?.name ?? read("name").trim();
    const body = {
      name,
      principal: read("principal").trim(),
      topics: list(read("topics")),
      shared: read("shared") === "true",
      ...Object.fromEntries(LIMITS.map(([limit]) => [limit, limitOrNone(read(limit))])),
    };
    if (quota) await send("PUT", path`quotas/${name}`, differing(body, quota));
    else await send("POST", "quotas", body);
    return `Saved quota ${name}.`;
  };
  openDialog(
    quota ? `Edit ${quota.name}` : "Create quota",
    <Form submit={quota ? "Save" : "Create quota"} action={save}>
      <div class="fields">
        {!quota && <Field name="name" label="Name" isRequired />}
        <Field
          name="principal"
          label="Principals"
          hint="One name or pattern, such as user:ann or token:*"
          initial={quota?.principal ?? "*"}
          isRequired
        />
        <Field name="topics" label="Topics" initial={quota?.topics.join(", ") ?? ">"} isRequired />
        <Field
          name="shared"
          label="Budget"
          initial={String(quota?.shared ?? false)}
          options={[
            ["false", "One for each principal"],
            ["true", "One for all together"],
          ]}
        />
        {LIMITS.map(([limit, label]) => (
          <Field
            key={limit}
            name={limit}
            label={label}
            initial={String(quota?.[limit] ?? "")}
            placeholder="No limit"
          />
        ))}
      </div>
    </Form>,
  );
}

function Limits({ quota }: { quota: Quota }) {
  return (
    <>
      {LIMITS.filter(([limit]) => quota[limit] !== null).map(([limit, label, format, usage]) => (
        <div key={limit}>
          <span class="muted">{label}:</span> {usage && `${format(quota.usage[usage])} of `}
          {format(quota[limit])}
        </div>
      ))}
    </>
  );
}

const ACTIONS: Column<Quota> = {
  title: "Actions",
  cell: (quota) => (
    <RowActions name={quota.name} url={path`quotas/${quota.name}`} onEdit={() => openQuota(quota)}>
      Its limits no longer apply.
    </RowActions>
  ),
};

export function Quotas() {
  const isAdmin = hasAccess("admin");
  return (
    <Page
      title="Quotas"
      about="Rates and connections count on each node, topics and stored bytes in the cluster."
      actions={
        isAdmin && (
          <button class="primary" onClick={() => openQuota()}>
            Create quota
          </button>
        )
      }
    >
      <RecordList<Quota>
        url="quotas"
        what="quotas"
        id={({ name }) => name}
        filter={({ name, principal, topics }) => `${name} ${principal} ${topics.join()}`}
        columns={[
          textColumn("Name", ({ name }) => name),
          textColumn("Principals", (one) => `${one.principal}${one.shared ? " (shared)" : ""}`),
          textColumn("Topics", ({ topics }) => topics.join(", ")),
          { title: "Limits", cell: (quota) => <Limits quota={quota} /> },
          numberColumn("Throttled on this node", ({ usage }) => usage.throttled),
          ...(isAdmin ? [ACTIONS] : []),
        ]}
      />
    </Page>
  );
}
