// The sizes of the buckets, and the free disk space of the nodes.

import { $, amount, count, fillTable } from "./common.js";

/** The most rows of each table. */
const ROWS_MAX = 10;
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), UNITS.length - 1);
  return `${amount(bytes / 1024 ** power)} ${UNITS[power]}`;
}

/** Returns the first of `rows`, and a last row that counts the others. */
function limited(rows) {
  if (rows.length <= ROWS_MAX) return rows;
  return [...rows.slice(0, ROWS_MAX), rows[0].map(() => "").with(0, `and ${count(rows.length - ROWS_MAX)} more`)];
}

/** Shows the response of `v1/sizes`, or the error of that request. */
export function showSizes(sizes) {
  const { buckets = [], nodes = [], missing_nodes = [] } = sizes;
  const largest = buckets.toSorted((a, b) => b.bytes - a.bytes);
  const fullest = nodes.filter((node) => node.free_bytes !== null).sort((a, b) => a.free_bytes - b.free_bytes);
  fillTable("bucket-sizes", limited(largest.map(({ name, keys, bytes }) => [name, count(keys), size(bytes)])), "Unknown");
  fillTable("disks", limited(fullest.map(({ name, free_bytes }) => [name, size(free_bytes)])), "No node has reported a disk");
  const recounting = nodes.filter((node) => node.is_recounting).map(({ name }) => name);
  $("size-warnings").textContent = [
    sizes instanceof Error && `The sizes are unknown: ${sizes.message}.`,
    missing_nodes.length && `The sizes are extrapolated without these nodes: ${missing_nodes.join(", ")}.`,
    recounting.length && `The sizes may be wrong until these nodes have recounted their keys: ${recounting.join(", ")}.`,
  ].filter(Boolean).join(" ");
}
