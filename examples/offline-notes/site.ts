// Serves the web page, beside a temporary cluster that accepts the page's requests.

import { context } from "esbuild";
import { Cluster } from "./cluster.ts";

export async function startSite() {
  const bundler = await context({
    entryPoints: ["index.html", "page.ts"],
    loader: { ".html": "copy" },
    bundle: true,
    format: "esm",
    outdir: "site",
    write: false,
  });
  const origin = `http://127.0.0.1:${(await bundler.serve({ host: "127.0.0.1", port: 0 })).port}`;
  const cluster = await Cluster.start("--http-allow-origin", origin);
  return {
    phone: `${origin}/?device=phone&node=a&url=${cluster.nodes.a.http}`,
    laptop: `${origin}/?device=laptop&node=b&url=${cluster.nodes.b.http}`,
    stop: () => Promise.all([bundler.dispose(), cluster.stop()]),
  };
}
