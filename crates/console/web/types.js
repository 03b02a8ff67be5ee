// The replies of the routes below `api/`, as far as the page uses them. Only the type checker reads this file.

/**
 * @typedef {object} Routes
 * @property {Status} status
 * @property {Load} load
 * @property {Keyspace[]} keyspaces
 * @property {(RangeLoad & {lag_entries: number})[]} sizes
 * @property {History} history
 * @property {{events: {node: number, unix_ms: number, kind: string, message: string}[], missing: number[]}} events
 * @property {Range[]} ranges
 * @property {Predictions} explain-key
 * @property {Explanation} explain-range
 * @property {{moves: Move[], paused: boolean, unix_ms: number}} moves
 * @property {Plan} plan
 * @property {Deltas} deltas
 * @property {{node: number, state: string, ranges: number}[]} origins
 * @property {Read} get
 * @property {{rows: {key: string, value: string, cut: boolean}[], next: ?string, stopped_by: ?string, reads: number, bytes: number}} scan
 */

/**
 * @typedef {object} Status
 * @property {?string} cluster
 * @property {number} node
 * @property {string} region
 * @property {?string} quarantine
 * @property {?string} not_serving
 * @property {?{healthy: boolean, nodes: number, ranges: number, problems: string[], advice: string[], links: Link[]}} health
 * @property {string[]} warnings
 * @property {NodeStatus[]} nodes
 * @property {{place: string, age_ms: ?number, overdue: boolean}[]} backups
 * @property {{name: string, keyspace: string, lag_ms: ?number, running: boolean, failing: boolean}[]} consumers
 */

/**
 * @typedef {object} Link
 * @property {[number, number]} nodes
 * @property {boolean} broken
 * @property {number[]} relays
 * @property {?string} no_detour
 * @property {?number} round_trip_us
 * @property {string} description
 */

/**
 * @typedef {object} Keyspace
 * @property {string} keyspace
 * @property {string} type
 * @property {number} ranges
 * @property {?string} default_level
 * @property {{region: string, replicas: number}[]} place
 */

/**
 * @typedef {{level: string, writes: boolean, buckets: number[]}} Latencies
 * @typedef {{reason: string, count: number}} Count
 * @typedef {{from_unix_ms: number, to_unix_ms: number, latencies: Latencies[], errors: Count[], conflicts: Count[]}} Interval
 * @typedef {{unix_ms: number, missing: number[], samples: Interval[]}} History
 */

/**
 * @typedef {object} NodeStatus
 * @property {number} node
 * @property {string} address
 * @property {string} region
 * @property {string} zone
 * @property {boolean} live
 * @property {?number} silent_ms
 * @property {"up" | "leaving" | "gone"} state
 * @property {number} replicas
 * @property {?number} round_trip_us
 * @property {number} clock_offset_ms
 * @property {?string} version
 */

/**
 * @typedef {{log_writes: number, strict_reads: number, local_writes: number, local_reads: number}} Rates
 * @typedef {{region: ?string, sent: ?Rates}} RegionLoad
 * @typedef {{range: number, keyspace: string, leader: ?number, bytes: number, heat: ?string, regions: RegionLoad[]}} RangeLoad
 */

/**
 * @typedef {object} Load
 * @property {NodeLoad[]} nodes
 * @property {RegionLoad[]} regions
 * @property {RangeLoad[]} ranges
 * @property {{keyspace: string, bytes: number, served: ?Rates}[]} keyspaces
 * @property {boolean} ranges_cut
 * @property {number} range_count
 * @property {{from: string, to: string, round_trip_us: number}[]} round_trips
 * @property {{range: number, keyspace: string, key: ?string, rate: number}[]} keys
 */

/**
 * @typedef {object} NodeLoad
 * @property {number} node
 * @property {string} region
 * @property {boolean} answered
 * @property {number} leaders
 * @property {number} bytes
 * @property {number} disk_bytes
 * @property {number} disk_free_bytes
 * @property {Latencies[]} latencies
 */

/**
 * @typedef {object} Range
 * @property {number} range
 * @property {string} keyspace
 * @property {string} start
 * @property {?string} end
 * @property {{node: number, learner: boolean}[]} replicas
 * @property {?number} leader
 */

/**
 * @typedef {{node: number, region: string, zone: string, learner: boolean}} Replica
 * @typedef {RangeLoad & {replicas: Replica[], reasons: string[], improvements: string[]}} Explanation
 * @typedef {{range: number, keyspace: string, reason: string, from_node: ?number, to_node: ?number, bytes: ?number}} Step
 * @typedef {Step & {began_unix_ms: number, state: string, progress: ?string}} Move
 */

/** @typedef {{levels: LevelPrediction[], notes: string[]}} Predictions */

/**
 * @typedef {object} LevelPrediction
 * @property {string} level
 * @property {RegionPrediction[]} regions
 * @property {string[]} reads_stopped_by
 * @property {string[]} writes_stopped_by
 * @property {boolean} writes_refused
 */

/**
 * @typedef {object} RegionPrediction
 * @property {string} region
 * @property {?number} read_us
 * @property {?number} write_us
 * @property {?number} limit_us
 * @property {boolean} reads_when_cut_off
 * @property {boolean} writes_when_cut_off
 */

/**
 * @typedef {object} Plan
 * @property {(Step & {bytes: number, leader: boolean})[]} moves
 * @property {{range: number, why: string}[]} blocked
 * @property {{node: number}[]} new_nodes
 * @property {number} takes_ms
 */

/**
 * @typedef {{origin: number, writes: number, bytes: number, oldest_ms: number, why: string}} Unfolded
 * @typedef {Unfolded & {range: number, keyspace: string, holders: number[]}} UnfoldedInRange
 * @typedef {{answered: number[], origins: Unfolded[], oldest: UnfoldedInRange[], count: number}} Deltas
 */

/**
 * @typedef {object} Read
 * @property {boolean} found
 * @property {string} value
 * @property {boolean} cut
 * @property {number} bytes
 * @property {string} digest
 * @property {?string} version
 * @property {?number} ttl_ms
 * @property {Receipt} receipt
 */

/**
 * @typedef {object} Receipt
 * @property {number} node
 * @property {string} region
 * @property {string} [role]
 * @property {number} range
 * @property {string} [proof]
 * @property {?number} [staleness_ms]
 * @property {{term: number, index: number}} [log]
 * @property {number} unfolded_writes
 * @property {number} latency_us
 */

export {};
