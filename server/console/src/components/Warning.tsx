import type { Warning, WarningList } from "../api/warnings";
import { capitalize } from "../lib/format";
import { usePoll } from "../lib/poll";
import { Prose } from "./Prose";
import { Notice } from "./States";

export function WarningText({ of: { summary, cause, remedy } }: { of: Warning }) {
  return (
    <>
      <p class="wrap">
        <strong>
          <Prose text={capitalize(summary)} />
        </strong>
      </p>
      <p class="wrap">
        Cause: <Prose text={cause} />.
      </p>
      <p class="wrap">
        Remedy: <Prose text={remedy} />.
      </p>
    </>
  );
}

/** The warnings about one subscription or group, such as the cause of a stall. */
export function SubscriptionWarnings({ id }: { id: string }) {
  const all = usePoll<WarningList>("warnings", 10_000).data?.warnings ?? [];
  return all
    .filter(({ subscription }) => subscription === id)
    .map((warning) => (
      <Notice key={`${warning.kind} ${warning.topic ?? ""}`} tone="warn">
        <WarningText of={warning} />
      </Notice>
    ));
}
