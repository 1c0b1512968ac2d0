// Runs the certified oidc-provider over HTTPS on the loopback. It accepts any email address with any password.
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

const { port, certificate, key, client } = JSON.parse(process.env.SETTINGS);
const provider = new Provider(`https://127.0.0.1:${port}`, {
  clients: [client],
  pkce: { required: () => true },
  claims: { email: ["email", "email_verified"] },
  findAccount: (_, id) => ({
    accountId: id,
    claims: () => ({ sub: id, email: id, email_verified: !id.startsWith("bob@") }),
  }),
});
provider.use(async (context, next) => {
  await next();
  // The built-in login pages would load a font from the internet.
  if (typeof context.body === "string") context.body = context.body.replace(/@import url\(.*?\);/g, "");
});
createServer({ cert: readFileSync(certificate), key: readFileSync(key) }, provider.callback())
  .listen(port, "127.0.0.1");
