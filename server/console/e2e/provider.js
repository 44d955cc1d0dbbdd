// An OpenID Connect provider on loopback: oidc-provider, with a login that asks nothing.

import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

// Unlike `import`, `require` searches the NODE_PATH.
const entry = createRequire(import.meta.url).resolve("oidc-provider");
const { default: Provider } = await import(pathToFileURL(entry).href);

export const newKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;

export class IdentityProvider {
  issuer = "";
  /** The user who logs in next. Without one, the login is denied. */
  user = "ann";
  /** Changes to the next ID tokens. @type {{ claims?: object, key?: ReturnType<typeof newKey> } | null} */
  fault = null;
  lastIdToken = "";
  #key = newKey();
  #server = createServer((_, response) => response.writeHead(503).end());

  async listen() {
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    const { port } = /** @type {import("node:net").AddressInfo} */ (this.#server.address());
    // For the browser, this is another site than the node's.
    this.issuer = `http://localhost:${port}`;
  }

  /** Starts to serve the client `console`. @param {string} url @param {string} method @param {string} [secret] */
  register(url, method, secret) {
    const provider = new Provider(this.issuer, {
      jwks: { keys: [this.#key.export({ format: "jwk" })] },
      clients: [
        {
          client_id: "console",
          client_secret: secret,
          token_endpoint_auth_method: method,
          redirect_uris: [`${url}/`],
        },
      ],
      clientAuthMethods: [method],
      pkce: { required: () => true },
      claims: { openid: ["sub"], groups: ["groups"] },
      // One provider follows the standard, and gives the groups only at its UserInfo endpoint.
      conformIdTokenClaims: method === "client_secret_basic",
      features: { devInteractions: { enabled: false } },
      ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
      /** @param {unknown} _ @param {string} sub */
      findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: ["Sales"] }) }),
      /** The default page loads a font from the internet. @param {{ body: object }} context @param {object} error */
      renderError: (context, error) => {
        context.body = error;
      },
    });
    provider.use(
      /** @param {{ body?: { id_token?: string } }} context @param {() => Promise<void>} next */
      async (context, next) => {
        await next();
        if (context.body?.id_token)
          this.lastIdToken = context.body.id_token = this.#withFault(context.body.id_token);
      },
    );
    const serve = provider.callback();
    this.#server.removeAllListeners("request").on("request", async (request, response) => {
      if (!request.url?.startsWith("/interaction/")) return serve(request, response);
      if (!this.user)
        return provider.interactionFinished(request, response, { error: "access_denied" });
      const { params } = await provider.interactionDetails(request, response);
      const login = { accountId: this.user };
      const grant = new provider.Grant({ ...login, clientId: "console" });
      grant.addOIDCScope(params.scope);
      const consent = { grantId: await grant.save() };
      return provider.interactionFinished(request, response, { login, consent });
    });
  }

  /** @param {string} token */
  #withFault(token) {
    if (!this.fault) return token;
    const [header, body = ""] = token.split(".");
    const claims = {
      ...JSON.parse(Buffer.from(body, "base64url").toString()),
      ...this.fault.claims,
    };
    const message = `${header}.${Buffer.from(JSON.stringify(claims)).toString("base64url")}`;
    const signature = sign("sha256", Buffer.from(message), this.fault.key ?? this.#key);
    return `${message}.${signature.toString("base64url")}`;
  }

  close() {
    this.#server.close().closeAllConnections();
  }
}
