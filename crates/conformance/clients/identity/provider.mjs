// An identity provider based on oidc-provider. One client authenticates with a secret, the other with assertions signed by
// the keys in the arguments. Prints its address and runs until it is killed.

import { createPublicKey } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";

const folder = `file://${process.env.OTTLA_CLIENTS}/node_modules/oidc-provider/lib/index.js`;
const { default: Provider } = await import(folder);
const keys = process.argv.slice(2).map((file) => createPublicKey(readFileSync(file)).export({ format: "jwk" }));
const machine = { grant_types: ["client_credentials"], redirect_uris: [], response_types: [] };
const server = createServer();
server.listen(0, "127.0.0.1", () => {
  const issuer = `http://127.0.0.1:${server.address().port}`;
  const provider = new Provider(issuer, {
    clients: [
      { ...machine, client_id: "ada", client_secret: "hush" },
      { ...machine, client_id: "bob", token_endpoint_auth_method: "private_key_jwt", jwks: { keys } },
    ],
    features: {
      clientCredentials: { enabled: true },
      devInteractions: { enabled: false },
      // Issues JWTs, which brokers can validate; the default tokens are opaque.
      resourceIndicators: {
        enabled: true,
        defaultResource: () => "urn:kafka",
        getResourceServerInfo: () => ({
          scope: "read",
          audience: "kafka",
          accessTokenFormat: "jwt",
        }),
      },
    },
  });
  server.on("request", provider.callback());
  console.log(`listening at ${issuer}`);
});
