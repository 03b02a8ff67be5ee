// The adapters must fit the published types of their frameworks. `npm run check` compiles this file.

import type { Express } from "express";
import type { Store } from "express-session";
import Keyv from "keyv";
import { LatitudeStore } from "latitude/express";
import { KeyvLatitude } from "latitude/keyv";

const url = "latitude://127.0.0.1:7400";

export const cache = new Keyv({ store: new KeyvLatitude(url) });

export function useLogins(app: Express): Store {
  const store = new LatitudeStore({ url });
  app.use(store.middleware({ secret: "s", cookie: { maxAge: 1000 }, endsLogin: (req) => req.path === "/bye" }));
  return store;
}
