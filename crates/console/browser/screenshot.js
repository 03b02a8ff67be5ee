// Makes the README's screenshot: one key at four levels, in a region of the playground that is cut off.

import { launch, open, playground } from "./harness.js";

const path = `${import.meta.dirname}/../../../docs/images/console.png`;
const [browser, cluster] = [await launch(), await playground()];
try {
  const ap = cluster.nodes[2];
  await cluster.run("admin keyspace create carts");
  await cluster.run(["put", "cart/7", '["book"]', "-k", "carts"]);
  const options = { viewport: { width: 1120, height: 700 }, deviceScaleFactor: 1.5 };
  const page = await open(browser, ap, "data?keyspace=carts&key=cart/7", options);
  await page.getByRole("region", { name: "sequential" }).getByText("book").waitFor();
  cluster.toggle();
  await page.getByText("is cut off").waitFor();
  await cluster.run(["put", "cart/7", '["book", "lamp"]', "-k", "carts", "--level", "causal"], { node: ap });
  await page.getByRole("region", { name: "strict" }).getByRole("alert").waitFor();
  for (const name of ["causal", "eventual"]) await page.getByRole("region", { name }).getByText("lamp").waitFor();
  const { y, height } = await page.getByRole("region", { name: "One key at four levels" }).boundingBox();
  await page.screenshot({ path, fullPage: true, clip: { x: 0, y: 0, width: 1120, height: y + height + 14 } });
} finally {
  await browser.close();
  await cluster.stop();
}
