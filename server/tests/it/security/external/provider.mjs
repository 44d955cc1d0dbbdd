// Runs oidc-provider on loopback, and a second server through which a test controls it.
// Usage: node provider.mjs [CERT KEY]. Prints the issuer and the control address.

import crypto from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import http from 'node:http';
import https from 'node:https';
import { createRequire } from 'node:module';
import { json } from 'node:stream/consumers';
import { pathToFileURL } from 'node:url';

// The package warns about its in-memory store at every start.
console.warn = () => {};

const [cert, key] = process.argv.slice(2);
// Unlike `import`, `require` searches the NODE_PATH.
const entry = createRequire(import.meta.url).resolve('oidc-provider');
const { default: Provider } = await import(pathToFileURL(entry));

// `published` lists key ids. A key's type is the start of its id, such as `p256` in `p256-new`.
// `discovery` overrides fields of that document, and `outage` names a way to fail.
// The control server can stand in for single sign-on: its UserInfo is `userInfo`, or else fails.
const state = { published: ['rsa'], discovery: {}, outage: null, fetches: 0, userInfo: null };
const KEY_TYPES = {
  rsa: ['rsa', { modulusLength: 2048 }],
  p256: ['ec', { namedCurve: 'P-256' }],
  p384: ['ec', { namedCurve: 'P-384' }],
  ed25519: ['ed25519'],
};
const pairs = {};
const pair = (kid) => (pairs[kid] ??= crypto.generateKeyPairSync(...KEY_TYPES[kid.split('-')[0]]));

function jwk(kid) {
  const restrictions = { 'rsa-pinned': { alg: 'RS256' }, 'p256-enc': { use: 'enc' } }[kid];
  return { ...pair(kid).privateKey.export({ format: 'jwk' }), kid, ...restrictions };
}

function createProvider() {
  const resourceServer = { scope: '', audience: 'sprawl', accessTokenFormat: 'jwt' };
  const provider = new Provider(issuer, {
    jwks: { keys: state.published.map(jwk) },
    clients: [{
      client_id: 'billing',
      client_secret: 'secret',
      grant_types: ['client_credentials'],
      redirect_uris: [],
      response_types: [],
    }],
    extraTokenClaims: () => ({ groups: ['Writers'] }),
    ttl: { ClientCredentials: 600 },
    features: {
      devInteractions: { enabled: false },
      encryption: { enabled: true },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        enabled: true,
        defaultResource: () => 'urn:sprawl',
        getResourceServerInfo: () => resourceServer,
      },
    },
  });
  provider.use(async (ctx, next) => {
    await next();
    if (ctx.path === '/jwks') state.fetches += 1;
    if (ctx.path.startsWith('/.well-known/')) ctx.body = { ...ctx.body, ...state.discovery };
  });
  return provider.callback();
}

function signature(alg, kid, message) {
  const { privateKey, publicKey } = pair(kid);
  const hash = `sha${alg.slice(2)}`;
  switch (alg.slice(0, 2)) {
    case 'RS':
      return crypto.sign(hash, message, privateKey);
    case 'PS': {
      const { RSA_PKCS1_PSS_PADDING: padding, RSA_PSS_SALTLEN_DIGEST: saltLength } =
        crypto.constants;
      return crypto.sign(hash, message, { key: privateKey, padding, saltLength });
    }
    case 'ES':
      return crypto.sign(hash, message, { key: privateKey, dsaEncoding: 'ieee-p1363' });
    case 'Ed':
      return crypto.sign(null, message, privateKey);
    case 'HS': {
      const secret = publicKey.export({ type: 'spki', format: 'pem' });
      return crypto.createHmac(hash, secret).update(message).digest();
    }
    default:
      return Buffer.alloc(0);
  }
}

// Signs a valid token with the given changes. Null removes a field; `exp` and `nbf` count from now.
function sign({ signer, header, claims }) {
  const body = { iss: issuer, aud: 'sprawl', sub: 'alice', exp: 600, ...claims };
  for (const name of ['exp', 'nbf']) {
    if (typeof body[name] === 'number') body[name] += Date.now() / 1000;
  }
  const head = { alg: 'RS256', kid: signer, ...header };
  const encode = (part) =>
    Buffer.from(JSON.stringify(part, (_, value) => value ?? undefined)).toString('base64url');
  const message = `${encode(head)}.${encode(body)}`;
  return `${message}.${signature(head.alg, signer, Buffer.from(message)).toString('base64url')}`;
}

function serve(request, response) {
  switch (state.outage) {
    case 'closed':
      return request.socket.destroy();
    case 'redirect':
      return response.writeHead(302, { location: `http://${control}${request.url}` }).end();
    case 'huge':
      return response.end(' '.repeat(2 << 20));
    default:
      return callback(request, response);
  }
}

async function command(request, response) {
  if (request.url === '/sign') return response.end(JSON.stringify(sign(await json(request))));
  if (request.url === '/exchange') {
    const idToken = sign({ signer: 'rsa', claims: { aud: 'console', nonce: 'once' } });
    return response.end(JSON.stringify({ id_token: idToken, access_token: 'opaque' }));
  }
  if (request.url === '/user-info') {
    response.statusCode = state.userInfo ? 200 : 503;
    return response.end(JSON.stringify(state.userInfo));
  }
  if (request.url !== '/state') return callback(request, response);
  const changes = await json(request);
  Object.assign(state, changes);
  if (changes.published) callback = createProvider();
  return response.end(JSON.stringify(state));
}

async function listen(server) {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `127.0.0.1:${server.address().port}`;
}

const server = cert
  ? https.createServer({ cert: readFileSync(cert), key: readFileSync(key) }, serve)
  : http.createServer(serve);
const issuer = `${cert ? 'https' : 'http'}://${await listen(server)}`;
const control = await listen(http.createServer(command));
let callback = createProvider();
console.log(`listening ${issuer} ${control}`);
