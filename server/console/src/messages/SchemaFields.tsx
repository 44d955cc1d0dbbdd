import { useState } from "preact/hooks";
import type { Topic } from "../api/broker";
import { path } from "../api/client";
import type { SchemaVersion } from "../api/registry";
import { Field } from "../components/Field";
import { Loaded, Loading, Notice } from "../components/States";
import { usePoll } from "../lib/poll";
import { indentJson } from "./payload";

const INTERVAL_MS = 60_000;

function Version({ subject }: { subject: string }) {
  const [version, setVersion] = useState("latest");
  const url = path`registry/subjects/${subject}/versions`;
  const numbers = usePoll<number[]>(url, INTERVAL_MS).data ?? [];
  const versions = ["latest", ...numbers.toReversed().map(String)];
  return (
    <>
      <Field
        name="version"
        label="Version"
        initial={version}
        options={versions.map((one) => [one, one])}
        onChange={setVersion}
      />
      <div class="whole">
        <Loaded from={usePoll<SchemaVersion>(`${url}/${version}`, INTERVAL_MS)} what="the schema">
          {({ id, schema }) => (
            <>
              <input type="hidden" name="schema_id" value={id} />
              <pre class="schema-text" role="region" aria-label="Schema" tabIndex={0}>
                {indentJson(schema) ?? schema}
              </pre>
            </>
          )}
        </Loaded>
      </div>
    </>
  );
}

function Subjects({ subjects, usual }: { subjects: string[]; usual: string }) {
  const [subject, setSubject] = useState(subjects.includes(usual) ? usual : "");
  if (subjects.length === 0) return <Notice tone="info">No schema is registered.</Notice>;
  return (
    <div class="fields">
      <Field
        name="subject"
        label="Subject"
        initial={subject}
        options={["", ...subjects].map((one) => [one, one || "Choose a subject"])}
        onChange={setSubject}
        isRequired
      />
      {subject && <Version key={subject} subject={subject} />}
    </div>
  );
}

/** Chooses a schema, at first that of the topic, and puts its id into the field `schema_id`. */
export function SchemaFields(props: { topic: string }) {
  // Typing another topic must not send a request for each letter.
  const [topic] = useState(props.topic);
  const subjects = usePoll<string[]>("registry/subjects", INTERVAL_MS);
  const { data, error } = usePoll<Topic>(path`topics/${topic}`, INTERVAL_MS);
  if (!data && !error) return <Loading />;
  const usual = data?.config.schema?.subject ?? `${topic}-value`;
  return (
    <Loaded from={subjects} what="the subjects">
      {(all) => <Subjects subjects={all} usual={usual} />}
    </Loaded>
  );
}
