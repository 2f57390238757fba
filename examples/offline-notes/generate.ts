// Generates api.d.ts, the types of the HTTP API, from the OpenAPI document of a running node.

import { writeFile } from "node:fs/promises";
import openapiTS, { astToString } from "openapi-typescript";
import { Cluster } from "./cluster.ts";

const cluster = await Cluster.start();
const types = await openapiTS(new URL("/v1/openapi.json", cluster.nodes.a.http)).finally(cluster.stop);
await writeFile("api.d.ts", astToString(types));
