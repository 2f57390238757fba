import { startSite } from "./site.ts";

const { phone, laptop } = await startSite();
console.log(`Open each address in a browser window of its own:\n\n  ${phone}\n  ${laptop}\n\nCtrl-C stops the cluster, and deletes its data.`);
