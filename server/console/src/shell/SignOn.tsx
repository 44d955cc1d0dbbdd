import { useEffect } from "preact/hooks";
import { toError } from "../api/client";
import { type Provider, startSignOn } from "../api/signOn";
import { Notice } from "../components/States";
import { usePoll } from "../lib/poll";
import { Store } from "../lib/store";

export const signOnFailure = new Store("");

/** A button for each identity provider that offers single sign-on. */
export function SignOn() {
  const providers = usePoll<{ providers: Provider[] }>("auth/sso", 15_000).data?.providers ?? [];
  const failure = signOnFailure.use();
  useEffect(() => () => signOnFailure.set(""), []);
  if (providers.length === 0 && !failure) return null;
  const start = (provider: Provider) =>
    startSignOn(provider).catch((thrown: unknown) => signOnFailure.set(toError(thrown).message));
  return (
    <div class="card stack">
      {providers.map((provider) => (
        <button key={provider.issuer} class="primary" onClick={() => void start(provider)}>
          Continue with {provider.name ?? new URL(provider.issuer).hostname}
        </button>
      ))}
      {failure && <Notice tone="bad">{failure}</Notice>}
    </div>
  );
}
