import { path } from "../../api/client";
import type { SchemaReference, SchemaVersion } from "../../api/registry";
import { Card } from "../../components/Card";
import { type Fact, Facts } from "../../components/Facts";
import { Page } from "../../components/Page";
import { Loaded } from "../../components/States";
import { useActions } from "../../lib/actions";
import { usePoll } from "../../lib/poll";
import { href, route, setParams } from "../../lib/route";
import { indentJson } from "../../messages/payload";
import { CompatibilityButton, FORMATS, openDeleteSubject, openRegister } from "./actions";

function referenceFact({ name, subject, version }: SchemaReference): Fact {
  const link = (
    <a href={href("schemas", subject, { version })}>
      {subject}, version {version}
    </a>
  );
  return [`Reference ${name}`, link];
}

function propertyFacts({
  properties = {},
  sensitive = [],
}: SchemaVersion["metadata"] = {}): Fact[] {
  return Object.entries(properties).map(([name, value]) => [
    `Property ${name}`,
    sensitive.includes(name) ? "Hidden" : value,
  ]);
}

function VersionPicker({ subject, shown }: { subject: string; shown: string }) {
  const { data = [] } = usePoll<number[]>(path`registry/subjects/${subject}/versions`, 5000);
  return (
    <select
      aria-label="Version"
      value={shown}
      onInput={(event) => setParams({ version: event.currentTarget.value })}
    >
      <option value="latest">Latest version</option>
      {data.toReversed().map((version) => (
        <option key={version} value={version}>
          Version {version}
        </option>
      ))}
    </select>
  );
}

export function Subject({ name }: { name: string }) {
  const may = useActions();
  const wanted = route.use().params.version ?? "";
  const shown = /^\d+$/.test(wanted) ? wanted : "latest";
  const polled = usePoll<SchemaVersion>(path`registry/subjects/${name}/versions/${shown}`, 5000);
  const actions = (
    <>
      <CompatibilityButton subject={name} />
      {(may.publish || may.manage) && (
        <button onClick={() => openRegister(name, polled.data)}>Add version</button>
      )}
      {may.manage && (
        <button class="danger" onClick={() => openDeleteSubject(name)}>
          Delete
        </button>
      )}
    </>
  );
  return (
    <Page title={name} parent={{ label: "Schemas", href: href("schemas") }} actions={actions}>
      <Card title="Schema" actions={<VersionPicker subject={name} shown={shown} />}>
        <Loaded from={polled} what="the schema">
          {({ version, id, guid, metadata, schemaType = "AVRO", schema, references = [] }) => (
            <>
              <Facts
                items={[
                  ["Version", version],
                  ["Schema id", id],
                  ["GUID", guid],
                  ["Format", FORMATS[schemaType] ?? schemaType],
                  ...references.map(referenceFact),
                  ...propertyFacts(metadata),
                ]}
              />
              <pre tabIndex={0} role="group" aria-label="Schema text">
                {indentJson(schema) ?? schema}
              </pre>
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
