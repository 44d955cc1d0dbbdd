import { useState } from "preact/hooks";
import { send, toError } from "../api/client";
import { credential, setToken } from "../api/credential";
import { Field } from "../components/Field";
import { readerOf } from "../components/Form";
import { Page } from "../components/Page";
import { Segments } from "../components/Segments";
import { Notice } from "../components/States";
import { SignOn } from "./SignOn";

const LOOPBACK = /^(localhost|127\.[\d.]+|\[::1\])$/;

export function Login() {
  const [method, setMethod] = useState("password");
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  const { wasRejected } = credential.use();

  const signIn = async (form: HTMLFormElement) => {
    const read = readerOf(form);
    setBusy(true);
    try {
      if (method === "password") {
        const body = { username: read("username").trim(), password: read("password") };
        setToken((await send<{ token: string }>("POST", "auth/login", body)).token);
      } else if (/^[ -~]+$/.test(read("token").trim())) setToken(read("token").trim());
      else setError("A token has only printable ASCII characters.");
    } catch (thrown) {
      setError(toError(thrown).message);
    }
    setBusy(false);
  };

  return (
    <main class="login">
      <img src="console/icon.svg" alt="" width={40} height={40} />
      <Page title="Sign in" about="This cluster requires authentication.">
        <SignOn />
        <form
          class="card stack"
          onSubmit={(event) => {
            event.preventDefault();
            void signIn(event.currentTarget);
          }}
        >
          <Segments
            label="Sign in with"
            value={method}
            options={[
              ["password", "Password"],
              ["token", "Token"],
            ]}
            onChange={(chosen) => {
              setMethod(chosen);
              setError("");
            }}
          />
          {method === "password" && (
            <>
              <Field name="username" label="User name" autocomplete="username" isRequired />
              <Field name="password" label="Password" secret="current-password" isRequired />
            </>
          )}
          {method === "token" && (
            <Field
              name="token"
              label="Token"
              secret="off"
              hint="The admin token, an API token or an OpenID Connect token"
              isRequired
            />
          )}
          {error && <Notice tone="bad">{error}</Notice>}
          {!error && wasRejected && (
            <Notice tone="bad">The token is wrong, has expired or was revoked.</Notice>
          )}
          {location.protocol !== "https:" && !LOOPBACK.test(location.hostname) && (
            <Notice tone="warn">This connection has no TLS, so others can read credentials.</Notice>
          )}
          <button type="submit" class="primary" disabled={isBusy}>
            Sign in
          </button>
        </form>
      </Page>
    </main>
  );
}
