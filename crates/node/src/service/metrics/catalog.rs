//! The names, types, labels and help texts of the node's metrics.

chinwag_protocol::describe_metrics! {
    CLUSTER_VERSION = Gauge("chinwag_cluster_version_info", ["version"]),
        "Always 1. The label is the cluster version, which `chinwag cluster upgrade` raises. Absent until this node \
         knows the cluster.";
    CLUSTER_HEALTH = Gauge("chinwag_cluster_health", ["state"]),
        "1 for the health that `chinwag cluster status` reports, and 0 for the other states: `healthy`, `rebalancing`, \
         `degraded` and `starting`. Up to five members check the health every 10 s. Absent on other nodes, and on a \
         node that has no result from the last minute.";
    PARTITIONS_UNDER_REPLICATED = Gauge("chinwag_cluster_partitions_under_replicated", []),
        "Partitions of the whole cluster for which fewer than N complete replicas respond. Reported by the \
         members that check the health.";
    REQUESTS = Counter("chinwag_requests_total", ["request", "outcome"]),
        "Client requests served or rejected by this node, by request type and outcome.";
    REQUEST_DURATION = Histogram("chinwag_request_duration_seconds", ["request"]),
        "Client request latency at the coordinator.";
    REQUESTS_WAITED = Counter("chinwag_requests_waited_total", []),
        "Session reads that succeeded after waiting for replicas to receive the session's dependencies.";
    REQUESTS_HOPS = Counter("chinwag_requests_hops_total", []),
        "Client requests that reached this node although it is not a primary replica of the key. Each such \
         request needs an extra network hop.";
    READS = Counter("chinwag_reads_total", ["bucket", "level", "verdict"]),
        "Gets coordinated by this node, by staleness verdict. A `stale` read missed a write that was \
         acknowledged before the read began, and a `fresh` read did not. The other reads may have been \
         stale: `undecided` means that the order of the read and an acknowledgement is unknown, and \
         `unverified` that some replicas did not respond. The level `bounded` has the gets with a maximum \
         staleness that one replica answered alone, which are all `unverified`.";
    BOUNDED_READS = Counter("chinwag_bounded_reads_total", ["served_by"]),
        "Gets with a maximum staleness that this node coordinated. `replica` means that one replica proved the \
         bound and answered alone, and `quorum` that the get continued as a strict read.";
    SAFE_TIME_REQUESTS = Counter("chinwag_safe_time_requests_total", []),
        "Requests for replica clocks that this node sent in order to prove the staleness of gets.";
    STALE_READ_AGE = Histogram("chinwag_stale_read_age_seconds", ["bucket", "level"]),
        "Time from the acknowledgement of the oldest write that a stale read missed to the start of the \
         read.";
    MEMBERSHIP_MEMBERS = Gauge("chinwag_membership_members", ["state"]),
        "Members known to this node, including itself, by failure detector state.";
    MEMBERSHIP_EVENTS = Counter("chinwag_membership_events_total", ["event"]),
        "Membership events observed by this node. The event `accused` means that this node refuted a \
         report of its own failure.";
    MEMBERSHIP_INCARNATION = Gauge("chinwag_membership_incarnation", []),
        "This node's SWIM incarnation number, which increases when the node refutes a report of its own \
         failure.";
    CLOCK_AGREED = Gauge("chinwag_clock_agreed", []),
        "1 if this node uses cluster time agreed with its peers, or 0 if it uses its own wall clock.";
    CLOCK_OFFSET = Gauge("chinwag_clock_offset_milliseconds", ["member", "direction"]),
        "Offset of each member's wall clock from cluster time. While cluster time is unknown, the offset is \
         relative to this node's clock. The label `direction` is `ahead` or `behind`.";
    CLOCK_REWRITES = Counter("chinwag_clock_rewrites_total", []),
        "Last-writer-wins values that this node wrote again, because a version with a timestamp in the \
         future would otherwise have replaced them.";
    MEMBERSHIP_HEALTH = Gauge("chinwag_membership_health", []),
        "Lifeguard local health score. 0 is healthy; higher values mean that this node is missing \
         responses to its probes.";
    MEMBERSHIP_REJECTED = Counter("chinwag_membership_rejected_total", ["reason"]),
        "Gossip messages and updates that were rejected, by reason. `foreign` means that the sender has \
         different cluster parameters.";
    TRANSPORT_CONNECTIONS = Gauge("chinwag_transport_connections", ["channel"]),
        "Open QUIC connections. The data channel serves peers and clients, and the gossip channel serves \
         peers only.";
    CERTIFICATE_EXPIRY = Gauge("chinwag_certificate_expiry_timestamp_seconds", ["channel"]),
        "Earliest expiry time of this node's certificate chain and trusted authorities, in seconds since the \
         Unix epoch. A certificate that is derived from the cluster secret is valid until the year 4096.";
    CREDENTIAL_EXPIRY = Gauge("chinwag_credential_expiry_timestamp_seconds", []),
        "Earliest expiry time of the active client credentials, in seconds since the Unix epoch. Absent if \
         none of them expires, or if this node has not fetched the credentials yet.";
    SECRET_FINGERPRINT = Gauge("chinwag_secret_fingerprint", []),
        "A hash of the cluster secrets that this node presents and accepts, which should be equal on all \
         nodes. Absent if the node presents a certificate from your own authority.";
    TRANSPORT_HANDSHAKES_FAILED = Counter("chinwag_transport_handshakes_failed_total", ["channel"]),
        "Incoming connections whose TLS handshake failed, for example because of a wrong cluster secret.";
    TRANSPORT_CONNECTIONS_REJECTED = Counter("chinwag_transport_connections_rejected_total", ["channel"]),
        "Connections closed because of a protocol error.";
    STALLED_WRITES = Counter("chinwag_transport_stalled_writes_total", []),
        "Writes rejected because they may have waited during a stall of this node, and could have replaced newer \
         writes.";
    TRANSPORT_REQUESTS_REJECTED = Counter("chinwag_transport_requests_rejected_total", []),
        "Client requests rejected as overloaded, because they would have waited too long, or because their \
         connection had reached its memory limit.";
    TRANSPORT_UDP_DROPS = Counter("chinwag_transport_udp_drops_total", ["channel"]),
        "Datagrams dropped by Linux because the socket's receive buffer was full. If this grows, raise \
         net.core.rmem_max.";
    TRANSPORT_DATAGRAMS = Counter("chinwag_transport_datagrams_total", ["event"]),
        "Gossip datagrams sent, received or dropped. A datagram is dropped if it is too large or a queue \
         is full.";
    READY = Gauge("chinwag_ready", []),
        "1 if this node passes its readiness check, or 0 if it does not.";
    RING_MEMBERS_UNREACHABLE = Gauge("chinwag_ring_members_unreachable", []),
        "Members of the ring that are down or were shut down. Decommissioned and removed nodes do not count.";
    LINKS = Gauge("chinwag_links", ["state"]),
        "Data connections from this node to the members that gossip considers alive, by the result of their last \
         probe: `healthy`, `lossy` (at least a tenth of the packets are lost), `failing` or `unknown`.";
    RING_EPOCH = Gauge("chinwag_ring_epoch", []),
        "Epoch of the latest cluster configuration known to this node.";
    RING_PARTITIONS_INCOMING = Gauge("chinwag_ring_partitions_incoming", []),
        "Partitions that this node owns and has not yet finished streaming from the other replicas.";
    RING_PARTITIONS_OUTGOING = Gauge("chinwag_ring_partitions_outgoing", []),
        "Partitions that this node no longer owns and has not yet handed off.";
    RING_KEYS_DROPPED = Counter("chinwag_ring_keys_dropped_total", []),
        "Keys deleted from this node after handoff to their new owners.";
    REGISTER_ROUNDS = Counter("chinwag_register_rounds_total", []),
        "Round trips from this node to the acceptors of registers. A change needs two, or one if this node \
         has just changed the same register. More than that indicates contention between nodes.";
    REGISTER_PURGED = Counter("chinwag_register_purged_total", []),
        "Records of empty or deleted registers removed by garbage collection.";
    REGISTER_STATE_TRANSFERS_PENDING = Gauge("chinwag_register_state_transfers_pending", []),
        "Partitions for which this node needs a state transfer before it can vote on registers.";
    REPAIR_READ_REPAIRS = Counter("chinwag_repair_read_repairs_total", []),
        "Read repairs from this node that an out-of-date replica has stored.";
    REPAIR_ROUNDS = Counter("chinwag_repair_rounds_total", []),
        "Anti-entropy rounds started by this node.";
    REPAIR_KEYS = Counter("chinwag_repair_keys_total", []),
        "Keys updated on this node by anti-entropy, excluding purged tombstones.";
    HINTS_STORED = Gauge("chinwag_hints_stored", ["target"]),
        "Hints stored for hinted handoff, by target node.";
    HINTS_STORED_BYTES = Gauge("chinwag_hints_stored_bytes", ["target"]),
        "Size of the stored hints, by target node.";
    HINTS_OLDEST_AGE = Gauge("chinwag_hints_oldest_age_seconds", ["target"]),
        "Age of the oldest stored hint, by target node.";
    HINTS_DUE = Gauge("chinwag_hints_due", []),
        "Hints that have not been delivered yet, although their target node is alive.";
    HINTS_DELIVERED = Counter("chinwag_hints_delivered_total", []),
        "Hints delivered to their target nodes.";
    REPAIR_BYTES = Counter("chinwag_repair_bytes_total", []),
        "Bytes sent and received in anti-entropy exchanges started by this node.";
    REPAIR_ROUND_TRIPS = Counter("chinwag_repair_round_trips_total", []),
        "Round trips in anti-entropy exchanges started by this node.";
    ANTI_ENTROPY_OLDEST_CLEAN_AGE = Gauge("chinwag_anti_entropy_oldest_clean_age_seconds", []),
        "Time since anti-entropy last found a partition in sync with a peer. The value is the maximum over \
         all of this node's partitions and their other replicas.";
    SCRUB_KEYS = Counter("chinwag_scrub_keys_total", []),
        "Records checked for corruption by the scrubber.";
    SCRUB_KEYS_REMAINING = Gauge("chinwag_scrub_keys_remaining", []),
        "Records that the scrubber's current pass has yet to check, or 0 between two passes. The number is approximate \
         while keys are created or removed.";
    SCRUB_ROUNDS = Counter("chinwag_scrub_rounds_total", []),
        "Completed scrubber passes over all records.";
    SCRUB_LEAVES_REBUILT = Counter("chinwag_scrub_leaves_rebuilt_total", []),
        "Merkle leaves that did not match the stored records and were rebuilt.";
    STORAGE_WRITABLE = Gauge("chinwag_storage_writable", []),
        "1 if this node's store accepts writes, or 0 if it rejects them, for example because the disk is full.";
    STORAGE_SIBLINGS_MAX = Gauge("chinwag_storage_siblings_max", []),
        "Largest number of siblings that a put has left on one key since this node started. A high value \
         means that a client is not merging siblings.";
    STORAGE_DELTAS = Counter("chinwag_storage_deltas_total", []),
        "Replicated writes received as a delta: only the new version, without the existing siblings.";
    STORAGE_KEYS = Gauge("chinwag_storage_keys", []),
        "Keys stored on this node, including tombstones.";
    STORAGE_TOMBSTONES = Gauge("chinwag_storage_tombstones", []),
        "Deleted or expired keys that are kept only until all replicas have confirmed the delete or expiry. Deletes \
         within their retention are not included.";
    STORAGE_RETAINED_DELETES = Gauge("chinwag_storage_retained_deletes", ["bucket"]),
        "Deleted keys that this node keeps because their bucket's delete retention has not ended.";
    STORAGE_CONFLICTS = Gauge("chinwag_storage_conflicts", ["bucket"]),
        "Keys of which this node stores several values, or a value and a conflicting delete. `chinwag list \
         --conflicts` shows the keys.";
    STORAGE_TOMBSTONES_PURGED = Counter("chinwag_storage_tombstones_purged_total", []),
        "Tombstones purged after all replicas had seen the delete.";
    STORAGE_CORRUPT_RECORDS = Counter("chinwag_storage_corrupt_records_total", []),
        "Corrupt records found. A corrupt record is treated as missing until another replica repairs it.";
    STORAGE_DUPLICATE_DOTS = Counter("chinwag_storage_duplicate_dots_total", []),
        "Dots (version identifiers) found with two different values, which means that a data directory was \
         cloned or reused. No data is lost.";
    STORAGE_ACTOR_CHANGES = Counter("chinwag_storage_actor_changes_total", []),
        "Times that this node had lost some of its own writes and therefore switched to a new actor id (the \
         id under which it creates versions).";
    BUCKET_KEYS = Gauge("chinwag_storage_bucket_keys", ["bucket"]),
        "Keys of the bucket that have a value on this node. The sum over all nodes counts each key once for each replica.";
    BUCKET_BYTES = Gauge("chinwag_storage_bucket_bytes", ["bucket"]),
        "Length of the bucket's keys and values on this node, without metadata or compression.";
    STORAGE_RECOUNTING = Gauge("chinwag_storage_recounting", []),
        "1 while this node recounts its buckets after a crash, a disk fault or an upgrade. Their sizes may be wrong until then.";
    STORAGE_FREE_BYTES = Gauge("chinwag_storage_free_bytes", []),
        "Free space of the disk that holds the data directory. Absent if the node stores its data in memory.";
    STORAGE_CACHE_LOOKUPS = Counter("chinwag_storage_cache_lookups_total", ["cache", "result"]),
        "Lookups in the `key` cache and the `block` cache, by result: `hit` or `miss`. A miss in the key cache \
         searches the memtable and the SSTables. A miss in the block cache reads from a file.";
    STORAGE_READ_WAIT = Counter("chinwag_storage_read_wait_milliseconds_total", []),
        "Time for which the node's request thread has waited for disk reads, and has served nothing else. On systems \
         other than Linux, the time includes long reads of cached data.";
    STORAGE_WAITING_REQUESTS = Gauge("chinwag_storage_waiting_requests", []),
        "Requests that wait while other threads read their keys from a slow disk.";
    STORAGE_SYNC_DURATION = Histogram("chinwag_storage_sync_duration_seconds", []),
        "Latency of the syncs of the write-ahead log. One sync covers all writes since the previous sync.";
    STORAGE_FLUSHES = Counter("chinwag_storage_flushes_total", []),
        "Memtables written to SSTables.";
    STORAGE_COMPACTIONS = Counter("chinwag_storage_compactions_total", []),
        "Completed compactions of SSTables, including the rewrites that free the space of removed data.";
    STORAGE_LEVEL0_FILES = Gauge("chinwag_storage_level0_files", []),
        "SSTables in level 0, all of which a read may have to check. A compaction starts at 16 files, so a much \
         higher value means that the disk does not keep up with the writes.";
    STORAGE_SSTABLE_BYTES = Gauge("chinwag_storage_sstable_bytes", []),
        "Total size of the SSTables.";
    STORAGE_RECLAIMABLE_BYTES = Gauge("chinwag_storage_reclaimable_bytes", []),
        "The part of the SSTables that holds deleted and overwritten records, and waits to be freed. The value is \
         estimated from a sample when the node starts, and then at most every 10 s.";
    BACKGROUND_WORK = Counter("chinwag_background_work_milliseconds_total", []),
        "Time for which the node's thread has run background work, such as anti-entropy, streaming, hinted \
         handoff and backups.";
    BACKGROUND_THROTTLED = Counter("chinwag_background_throttled_milliseconds_total", ["limit"]),
        "Time for which background work was held back. The limit `requests` leaves the node's thread to client \
         requests, and the limit `bandwidth` is the setting `repair_bandwidth`.";
    QUEUE_HIGH_WATER = Gauge("chinwag_queue_high_water", ["queue"]),
        "Highest occupancy of each bounded queue since this node started.";
    QUEUE_BOUND = Gauge("chinwag_queue_bound", ["queue"]),
        "Capacity of each bounded queue. A full queue applies backpressure or drops new items.";
}
