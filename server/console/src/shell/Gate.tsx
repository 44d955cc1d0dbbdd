import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { credential } from "../api/credential";
import type { Identity } from "../api/security";
import { closeDialog } from "../components/Dialog";
import { Loaded } from "../components/States";
import { cluster } from "../lib/cluster";
import { usePoll } from "../lib/poll";
import { identity } from "../lib/session";
import { App } from "./App";
import { Login } from "./Login";

/** Shows the console as one credential may see it. Reports if the node needs a credential. */
function Session({ onRejected }: { onRejected: () => void }) {
  const polled = usePoll<Identity>("auth/whoami", 10_000);
  const isRejected = polled.error?.status === 401;
  useLayoutEffect(() => identity.set(polled.data), [polled.data]);
  useEffect(() => {
    if (isRejected) onRejected();
  }, [isRejected, onRejected]);
  // Nothing that one principal saw stays for the next.
  useLayoutEffect(
    () => () => {
      identity.set(undefined);
      cluster.set({});
      closeDialog();
    },
    [],
  );
  if (identity.use() && polled.data) return <App />;
  return (
    <main>
      <Loaded from={isRejected ? {} : polled} what="the console">
        {() => null}
      </Loaded>
    </main>
  );
}

/** Shows the login if the node needs a credential, and otherwise the console. */
export function Gate() {
  const { token, wasRejected } = credential.use();
  const [needsLogin, setNeedsLogin] = useState(false);
  if (!token && (needsLogin || wasRejected)) return <Login />;
  return <Session key={token} onRejected={() => setNeedsLogin(true)} />;
}
