// The dashboard's entry point. The page is an ordinary HTTP client of the gateway that served it.

import { drawCharts, recordActivity } from "./activity.js";
import { $, getJson, isSignedOut, restart, token } from "./common.js";
import { assess, showCluster, showVerdict } from "./health.js";
import { showBuckets } from "./keys.js";
import { showLinks } from "./links.js";
import { showSizes } from "./sizes.js";

const REFRESH_MS = 2000;

async function refresh() {
  try {
    const time = Date.now();
    const sizes = getJson("v1/sizes").catch((error) => error);
    const names = ["status", "ring", "members", "buckets", "activity", "links"];
    const [status, ring, { members }, { buckets }, { nodes }, links] =
      await Promise.all(names.map((name) => getJson(`v1/${name}`)));
    showCluster(status, members);
    showLinks(links);
    showBuckets(buckets);
    showVerdict(...assess(status, ring, recordActivity({ time, nodes }, status)));
    document.body.classList.remove("outdated");
    showSizes(await sizes);
  } catch (error) {
    if (isSignedOut()) showVerdict("", "Not signed in", []);
    else showVerdict("", "Unknown", [`Cannot refresh the dashboard: ${error.message}`]);
    document.body.classList.add("outdated");
  }
}

$("credentials").onsubmit = (event) => {
  event.preventDefault();
  restart({ token: $("token").value.trim() });
};
$("sign-out").hidden = !token;
$("sign-out").onclick = () => restart();
// The Back button can restore a page that was loaded with an earlier token.
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
addEventListener("resize", drawCharts);
drawCharts();

for (;;) {
  // A refresh queries every node, so it is skipped while the page is hidden or waits for a token.
  if (!document.hidden && !isSignedOut()) await refresh();
  await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
}
