import type { Grant } from "../api/security";

/** The grants of a role, one per line. */
export function Grants({ grants }: { grants: Grant[] }) {
  const patterns = (kind: string, all: string[]) =>
    all.length > 0 && (
      <>
        {` ${kind} `}
        <code>{all.join(", ")}</code>
      </>
    );
  return (
    <>
      {grants.map(({ actions, topics, groups, mqtt_topics }, index) => (
        <div key={index} class="wrap grant">
          {actions.join(", ")}:{patterns("topics", topics)}
          {patterns("groups", groups)}
          {patterns("MQTT topics", mqtt_topics ?? [])}
        </div>
      ))}
    </>
  );
}
