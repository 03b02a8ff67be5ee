from latitude.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class NodeState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NODE_STATE_UNSPECIFIED: _ClassVar[NodeState]
    NODE_STATE_UP: _ClassVar[NodeState]
    NODE_STATE_LEAVING: _ClassVar[NodeState]
    NODE_STATE_GONE: _ClassVar[NodeState]

class HeldBack(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    HELD_BACK_UNSPECIFIED: _ClassVar[HeldBack]
    HELD_BACK_BEING_FOLDED: _ClassVar[HeldBack]
    HELD_BACK_NO_QUORUM: _ClassVar[HeldBack]
    HELD_BACK_NO_LEADER: _ClassVar[HeldBack]
    HELD_BACK_LEADER_SILENT: _ClassVar[HeldBack]
    HELD_BACK_ON_ITS_WAY: _ClassVar[HeldBack]
    HELD_BACK_AT_LEADER: _ClassVar[HeldBack]
    HELD_BACK_REPLICA_CLOSED: _ClassVar[HeldBack]

class OriginState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ORIGIN_STATE_UNSPECIFIED: _ClassVar[OriginState]
    ORIGIN_STATE_ACTIVE: _ClassVar[OriginState]
    ORIGIN_STATE_SEALING: _ClassVar[OriginState]
    ORIGIN_STATE_SEALED: _ClassVar[OriginState]
    ORIGIN_STATE_LOST: _ClassVar[OriginState]

class ValueType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VALUE_TYPE_UNSPECIFIED: _ClassVar[ValueType]
    VALUE_TYPE_REGISTER: _ClassVar[ValueType]
    VALUE_TYPE_SIBLINGS: _ClassVar[ValueType]
    VALUE_TYPE_COUNTER: _ClassVar[ValueType]
    VALUE_TYPE_SET: _ClassVar[ValueType]
    VALUE_TYPE_MAP: _ClassVar[ValueType]
    VALUE_TYPE_FLAG: _ClassVar[ValueType]

class MoveState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MOVE_STATE_UNSPECIFIED: _ClassVar[MoveState]
    MOVE_STATE_JOINING: _ClassVar[MoveState]
    MOVE_STATE_LEAVING: _ClassVar[MoveState]
    MOVE_STATE_DONE: _ClassVar[MoveState]
    MOVE_STATE_CANCELLED: _ClassVar[MoveState]
    MOVE_STATE_DROPPED: _ClassVar[MoveState]

class Heat(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    HEAT_UNSPECIFIED: _ClassVar[Heat]
    HEAT_DIVISIBLE: _ClassVar[Heat]
    HEAT_ONE_KEY: _ClassVar[Heat]
    HEAT_MOVING: _ClassVar[Heat]

class Survive(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SURVIVE_UNSPECIFIED: _ClassVar[Survive]
    SURVIVE_ZONE: _ClassVar[Survive]
    SURVIVE_REGION: _ClassVar[Survive]

class AuditVerdict(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    AUDIT_VERDICT_UNSPECIFIED: _ClassVar[AuditVerdict]
    AUDIT_VERDICT_EQUAL: _ClassVar[AuditVerdict]
    AUDIT_VERDICT_INCOMPLETE: _ClassVar[AuditVerdict]
    AUDIT_VERDICT_DIFFERS: _ClassVar[AuditVerdict]
NODE_STATE_UNSPECIFIED: NodeState
NODE_STATE_UP: NodeState
NODE_STATE_LEAVING: NodeState
NODE_STATE_GONE: NodeState
HELD_BACK_UNSPECIFIED: HeldBack
HELD_BACK_BEING_FOLDED: HeldBack
HELD_BACK_NO_QUORUM: HeldBack
HELD_BACK_NO_LEADER: HeldBack
HELD_BACK_LEADER_SILENT: HeldBack
HELD_BACK_ON_ITS_WAY: HeldBack
HELD_BACK_AT_LEADER: HeldBack
HELD_BACK_REPLICA_CLOSED: HeldBack
ORIGIN_STATE_UNSPECIFIED: OriginState
ORIGIN_STATE_ACTIVE: OriginState
ORIGIN_STATE_SEALING: OriginState
ORIGIN_STATE_SEALED: OriginState
ORIGIN_STATE_LOST: OriginState
VALUE_TYPE_UNSPECIFIED: ValueType
VALUE_TYPE_REGISTER: ValueType
VALUE_TYPE_SIBLINGS: ValueType
VALUE_TYPE_COUNTER: ValueType
VALUE_TYPE_SET: ValueType
VALUE_TYPE_MAP: ValueType
VALUE_TYPE_FLAG: ValueType
MOVE_STATE_UNSPECIFIED: MoveState
MOVE_STATE_JOINING: MoveState
MOVE_STATE_LEAVING: MoveState
MOVE_STATE_DONE: MoveState
MOVE_STATE_CANCELLED: MoveState
MOVE_STATE_DROPPED: MoveState
HEAT_UNSPECIFIED: Heat
HEAT_DIVISIBLE: Heat
HEAT_ONE_KEY: Heat
HEAT_MOVING: Heat
SURVIVE_UNSPECIFIED: Survive
SURVIVE_ZONE: Survive
SURVIVE_REGION: Survive
AUDIT_VERDICT_UNSPECIFIED: AuditVerdict
AUDIT_VERDICT_EQUAL: AuditVerdict
AUDIT_VERDICT_INCOMPLETE: AuditVerdict
AUDIT_VERDICT_DIFFERS: AuditVerdict

class InitRequest(_message.Message):
    __slots__ = ("timeout_ms",)
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    timeout_ms: int
    def __init__(self, timeout_ms: _Optional[int] = ...) -> None: ...

class InitReply(_message.Message):
    __slots__ = ("cluster_id", "nodes", "created")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    cluster_id: bytes
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    created: bool
    def __init__(self, cluster_id: _Optional[bytes] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., created: _Optional[bool] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ("cluster_id", "cluster_incarnation", "node", "region", "zone", "version", "store_id", "store_starts", "replicas", "leaders", "free_bytes", "writes_refused", "quarantine", "clock", "physical_unix_ms", "nodes", "uptime_ms", "read_mode", "snapshots_sent", "snapshots_installed", "not_serving", "health", "warnings", "backups", "consumers", "lacks_inodes")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STORE_ID_FIELD_NUMBER: _ClassVar[int]
    STORE_STARTS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    LEADERS_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    WRITES_REFUSED_FIELD_NUMBER: _ClassVar[int]
    QUARANTINE_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    PHYSICAL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_SENT_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_INSTALLED_FIELD_NUMBER: _ClassVar[int]
    NOT_SERVING_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    BACKUPS_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    LACKS_INODES_FIELD_NUMBER: _ClassVar[int]
    cluster_id: bytes
    cluster_incarnation: int
    node: int
    region: str
    zone: str
    version: str
    store_id: bytes
    store_starts: int
    replicas: int
    leaders: int
    free_bytes: int
    writes_refused: bool
    quarantine: str
    clock: int
    physical_unix_ms: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    uptime_ms: int
    read_mode: str
    snapshots_sent: int
    snapshots_installed: int
    not_serving: str
    health: ClusterHealth
    warnings: _containers.RepeatedScalarFieldContainer[str]
    backups: _containers.RepeatedCompositeFieldContainer[BackupStatus]
    consumers: _containers.RepeatedCompositeFieldContainer[ConsumerLag]
    lacks_inodes: bool
    def __init__(self, cluster_id: _Optional[bytes] = ..., cluster_incarnation: _Optional[int] = ..., node: _Optional[int] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., version: _Optional[str] = ..., store_id: _Optional[bytes] = ..., store_starts: _Optional[int] = ..., replicas: _Optional[int] = ..., leaders: _Optional[int] = ..., free_bytes: _Optional[int] = ..., writes_refused: _Optional[bool] = ..., quarantine: _Optional[str] = ..., clock: _Optional[int] = ..., physical_unix_ms: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., uptime_ms: _Optional[int] = ..., read_mode: _Optional[str] = ..., snapshots_sent: _Optional[int] = ..., snapshots_installed: _Optional[int] = ..., not_serving: _Optional[str] = ..., health: _Optional[_Union[ClusterHealth, _Mapping]] = ..., warnings: _Optional[_Iterable[str]] = ..., backups: _Optional[_Iterable[_Union[BackupStatus, _Mapping]]] = ..., consumers: _Optional[_Iterable[_Union[ConsumerLag, _Mapping]]] = ..., lacks_inodes: _Optional[bool] = ...) -> None: ...

class ClusterHealth(_message.Message):
    __slots__ = ("nodes", "ranges", "silent_nodes", "under_replicated", "without_quorum", "healthy", "problems", "advice", "without_leader", "unstable", "needed", "shedding", "snapshots", "links")
    NODES_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    SILENT_NODES_FIELD_NUMBER: _ClassVar[int]
    UNDER_REPLICATED_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_QUORUM_FIELD_NUMBER: _ClassVar[int]
    HEALTHY_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_LEADER_FIELD_NUMBER: _ClassVar[int]
    UNSTABLE_FIELD_NUMBER: _ClassVar[int]
    NEEDED_FIELD_NUMBER: _ClassVar[int]
    SHEDDING_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    nodes: int
    ranges: int
    silent_nodes: _containers.RepeatedScalarFieldContainer[int]
    under_replicated: _containers.RepeatedScalarFieldContainer[int]
    without_quorum: _containers.RepeatedScalarFieldContainer[int]
    healthy: bool
    problems: _containers.RepeatedScalarFieldContainer[str]
    advice: _containers.RepeatedScalarFieldContainer[str]
    without_leader: _containers.RepeatedScalarFieldContainer[int]
    unstable: _containers.RepeatedScalarFieldContainer[int]
    needed: _containers.RepeatedCompositeFieldContainer[NeededNode]
    shedding: _containers.RepeatedCompositeFieldContainer[Shedding]
    snapshots: _containers.RepeatedCompositeFieldContainer[SnapshotStatus]
    links: _containers.RepeatedCompositeFieldContainer[LinkStatus]
    def __init__(self, nodes: _Optional[int] = ..., ranges: _Optional[int] = ..., silent_nodes: _Optional[_Iterable[int]] = ..., under_replicated: _Optional[_Iterable[int]] = ..., without_quorum: _Optional[_Iterable[int]] = ..., healthy: _Optional[bool] = ..., problems: _Optional[_Iterable[str]] = ..., advice: _Optional[_Iterable[str]] = ..., without_leader: _Optional[_Iterable[int]] = ..., unstable: _Optional[_Iterable[int]] = ..., needed: _Optional[_Iterable[_Union[NeededNode, _Mapping]]] = ..., shedding: _Optional[_Iterable[_Union[Shedding, _Mapping]]] = ..., snapshots: _Optional[_Iterable[_Union[SnapshotStatus, _Mapping]]] = ..., links: _Optional[_Iterable[_Union[LinkStatus, _Mapping]]] = ...) -> None: ...

class LinkStatus(_message.Message):
    __slots__ = ("low_node", "high_node", "broken", "relays", "no_detour", "round_trip_us", "description")
    LOW_NODE_FIELD_NUMBER: _ClassVar[int]
    HIGH_NODE_FIELD_NUMBER: _ClassVar[int]
    BROKEN_FIELD_NUMBER: _ClassVar[int]
    RELAYS_FIELD_NUMBER: _ClassVar[int]
    NO_DETOUR_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    low_node: int
    high_node: int
    broken: bool
    relays: _containers.RepeatedScalarFieldContainer[int]
    no_detour: str
    round_trip_us: int
    description: str
    def __init__(self, low_node: _Optional[int] = ..., high_node: _Optional[int] = ..., broken: _Optional[bool] = ..., relays: _Optional[_Iterable[int]] = ..., no_detour: _Optional[str] = ..., round_trip_us: _Optional[int] = ..., description: _Optional[str] = ...) -> None: ...

class SnapshotStatus(_message.Message):
    __slots__ = ("range_id", "from_node", "to_node", "state", "bytes", "percent", "elapsed_ms", "idle_ms", "last_error")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    PERCENT_FIELD_NUMBER: _ClassVar[int]
    ELAPSED_MS_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    from_node: int
    to_node: int
    state: str
    bytes: int
    percent: int
    elapsed_ms: int
    idle_ms: int
    last_error: str
    def __init__(self, range_id: _Optional[int] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., state: _Optional[str] = ..., bytes: _Optional[int] = ..., percent: _Optional[int] = ..., elapsed_ms: _Optional[int] = ..., idle_ms: _Optional[int] = ..., last_error: _Optional[str] = ...) -> None: ...

class Shedding(_message.Message):
    __slots__ = ("node", "cause", "description", "requests", "delayed")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    node: int
    cause: str
    description: str
    requests: int
    delayed: int
    def __init__(self, node: _Optional[int] = ..., cause: _Optional[str] = ..., description: _Optional[str] = ..., requests: _Optional[int] = ..., delayed: _Optional[int] = ...) -> None: ...

class NeededNode(_message.Message):
    __slots__ = ("node", "ranges")
    NODE_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    node: int
    ranges: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, node: _Optional[int] = ..., ranges: _Optional[_Iterable[int]] = ...) -> None: ...

class ListNodesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListNodesReply(_message.Message):
    __slots__ = ("nodes",)
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ("node", "address", "region", "zone", "live", "round_trip_us", "clock_offset_ms", "store_id", "state", "replicas", "version", "silent_ms")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    LIVE_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    CLOCK_OFFSET_MS_FIELD_NUMBER: _ClassVar[int]
    STORE_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    node: int
    address: str
    region: str
    zone: str
    live: bool
    round_trip_us: int
    clock_offset_ms: int
    store_id: bytes
    state: NodeState
    replicas: int
    version: str
    silent_ms: int
    def __init__(self, node: _Optional[int] = ..., address: _Optional[str] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., live: _Optional[bool] = ..., round_trip_us: _Optional[int] = ..., clock_offset_ms: _Optional[int] = ..., store_id: _Optional[bytes] = ..., state: _Optional[_Union[NodeState, str]] = ..., replicas: _Optional[int] = ..., version: _Optional[str] = ..., silent_ms: _Optional[int] = ...) -> None: ...

class ListRangesRequest(_message.Message):
    __slots__ = ("keyspace",)
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ...) -> None: ...

class ListRangesReply(_message.Message):
    __slots__ = ("ranges",)
    RANGES_FIELD_NUMBER: _ClassVar[int]
    ranges: _containers.RepeatedCompositeFieldContainer[RangeStatus]
    def __init__(self, ranges: _Optional[_Iterable[_Union[RangeStatus, _Mapping]]] = ...) -> None: ...

class ListDeltasRequest(_message.Message):
    __slots__ = ("keyspace", "all_nodes")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    ALL_NODES_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    all_nodes: bool
    def __init__(self, keyspace: _Optional[str] = ..., all_nodes: _Optional[bool] = ...) -> None: ...

class ListDeltasReply(_message.Message):
    __slots__ = ("node", "deltas", "others", "clock")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DELTAS_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    node: int
    deltas: _containers.RepeatedCompositeFieldContainer[UnfoldedDeltas]
    others: _containers.RepeatedCompositeFieldContainer[ListDeltasReply]
    clock: int
    def __init__(self, node: _Optional[int] = ..., deltas: _Optional[_Iterable[_Union[UnfoldedDeltas, _Mapping]]] = ..., others: _Optional[_Iterable[_Union[ListDeltasReply, _Mapping]]] = ..., clock: _Optional[int] = ...) -> None: ...

class UnfoldedDeltas(_message.Message):
    __slots__ = ("range_id", "keyspace", "origin", "count", "bytes", "oldest_ms", "folded", "held_back", "held_back_by", "transaction")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    OLDEST_MS_FIELD_NUMBER: _ClassVar[int]
    FOLDED_FIELD_NUMBER: _ClassVar[int]
    HELD_BACK_FIELD_NUMBER: _ClassVar[int]
    HELD_BACK_BY_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    origin: int
    count: int
    bytes: int
    oldest_ms: int
    folded: int
    held_back: HeldBack
    held_back_by: _containers.RepeatedScalarFieldContainer[int]
    transaction: str
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., origin: _Optional[int] = ..., count: _Optional[int] = ..., bytes: _Optional[int] = ..., oldest_ms: _Optional[int] = ..., folded: _Optional[int] = ..., held_back: _Optional[_Union[HeldBack, str]] = ..., held_back_by: _Optional[_Iterable[int]] = ..., transaction: _Optional[str] = ...) -> None: ...

class ListOriginsRequest(_message.Message):
    __slots__ = ("keyspace",)
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ...) -> None: ...

class ListOriginsReply(_message.Message):
    __slots__ = ("node", "origins")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ORIGINS_FIELD_NUMBER: _ClassVar[int]
    node: int
    origins: _containers.RepeatedCompositeFieldContainer[OriginStatus]
    def __init__(self, node: _Optional[int] = ..., origins: _Optional[_Iterable[_Union[OriginStatus, _Mapping]]] = ...) -> None: ...

class OriginStatus(_message.Message):
    __slots__ = ("range_id", "keyspace", "node", "state", "folded", "folded_age_ms", "last", "applied_index", "live")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    FOLDED_FIELD_NUMBER: _ClassVar[int]
    FOLDED_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LIVE_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    node: int
    state: OriginState
    folded: int
    folded_age_ms: int
    last: int
    applied_index: int
    live: bool
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., node: _Optional[int] = ..., state: _Optional[_Union[OriginState, str]] = ..., folded: _Optional[int] = ..., folded_age_ms: _Optional[int] = ..., last: _Optional[int] = ..., applied_index: _Optional[int] = ..., live: _Optional[bool] = ...) -> None: ...

class SetOriginRequest(_message.Message):
    __slots__ = ("range_id", "node", "wanted", "timeout_ms")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    node: int
    wanted: OriginState
    timeout_ms: int
    def __init__(self, range_id: _Optional[int] = ..., node: _Optional[int] = ..., wanted: _Optional[_Union[OriginState, str]] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class SetOriginReply(_message.Message):
    __slots__ = ("origin",)
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    origin: OriginStatus
    def __init__(self, origin: _Optional[_Union[OriginStatus, _Mapping]] = ...) -> None: ...

class RangeStatus(_message.Message):
    __slots__ = ("range_id", "epoch", "keyspace", "start", "end", "replicas", "leader", "term", "applied_index")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    epoch: int
    keyspace: str
    start: bytes
    end: bytes
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaStatus]
    leader: int
    term: int
    applied_index: int
    def __init__(self, range_id: _Optional[int] = ..., epoch: _Optional[int] = ..., keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., replicas: _Optional[_Iterable[_Union[ReplicaStatus, _Mapping]]] = ..., leader: _Optional[int] = ..., term: _Optional[int] = ..., applied_index: _Optional[int] = ...) -> None: ...

class ReplicaStatus(_message.Message):
    __slots__ = ("node", "generation", "learner")
    NODE_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    LEARNER_FIELD_NUMBER: _ClassVar[int]
    node: int
    generation: int
    learner: bool
    def __init__(self, node: _Optional[int] = ..., generation: _Optional[int] = ..., learner: _Optional[bool] = ...) -> None: ...

class RegionReplicas(_message.Message):
    __slots__ = ("region", "replicas")
    REGION_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    region: str
    replicas: int
    def __init__(self, region: _Optional[str] = ..., replicas: _Optional[int] = ...) -> None: ...

class CreateKeyspaceRequest(_message.Message):
    __slots__ = ("name", "type", "ranges", "split_at", "place", "log_only", "default_level", "value_len_max", "learners", "prefer", "follow_readers", "default_ttl_ms", "group_separator", "keep_deletes_ms", "compress", "homes", "max_size_bytes", "keep_changes_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    SPLIT_AT_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    LOG_ONLY_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    VALUE_LEN_MAX_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_READERS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    GROUP_SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    KEEP_DELETES_MS_FIELD_NUMBER: _ClassVar[int]
    COMPRESS_FIELD_NUMBER: _ClassVar[int]
    HOMES_FIELD_NUMBER: _ClassVar[int]
    MAX_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    KEEP_CHANGES_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: ValueType
    ranges: int
    split_at: _containers.RepeatedScalarFieldContainer[bytes]
    place: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    log_only: bool
    default_level: _types_pb2.Level
    value_len_max: int
    learners: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    prefer: str
    follow_readers: bool
    default_ttl_ms: int
    group_separator: bytes
    keep_deletes_ms: int
    compress: bool
    homes: _containers.RepeatedCompositeFieldContainer[Home]
    max_size_bytes: int
    keep_changes_ms: int
    def __init__(self, name: _Optional[str] = ..., type: _Optional[_Union[ValueType, str]] = ..., ranges: _Optional[int] = ..., split_at: _Optional[_Iterable[bytes]] = ..., place: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., log_only: _Optional[bool] = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., value_len_max: _Optional[int] = ..., learners: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., prefer: _Optional[str] = ..., follow_readers: _Optional[bool] = ..., default_ttl_ms: _Optional[int] = ..., group_separator: _Optional[bytes] = ..., keep_deletes_ms: _Optional[int] = ..., compress: _Optional[bool] = ..., homes: _Optional[_Iterable[_Union[Home, _Mapping]]] = ..., max_size_bytes: _Optional[int] = ..., keep_changes_ms: _Optional[int] = ...) -> None: ...

class CreateKeyspaceReply(_message.Message):
    __slots__ = ("keyspace",)
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: KeyspaceStatus
    def __init__(self, keyspace: _Optional[_Union[KeyspaceStatus, _Mapping]] = ...) -> None: ...

class ListKeyspacesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListKeyspacesReply(_message.Message):
    __slots__ = ("keyspaces",)
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    keyspaces: _containers.RepeatedCompositeFieldContainer[KeyspaceStatus]
    def __init__(self, keyspaces: _Optional[_Iterable[_Union[KeyspaceStatus, _Mapping]]] = ...) -> None: ...

class KeyspaceStatus(_message.Message):
    __slots__ = ("keyspace_id", "name", "type", "ranges", "place", "log_only", "default_level", "value_len_max", "learners", "prefer", "follow_readers", "default_ttl_ms", "group_separator", "keep_deletes_ms", "compress", "max_size_bytes", "size_bytes", "keep_changes_ms")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    LOG_ONLY_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    VALUE_LEN_MAX_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_READERS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    GROUP_SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    KEEP_DELETES_MS_FIELD_NUMBER: _ClassVar[int]
    COMPRESS_FIELD_NUMBER: _ClassVar[int]
    MAX_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    KEEP_CHANGES_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    name: str
    type: ValueType
    ranges: int
    place: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    log_only: bool
    default_level: _types_pb2.Level
    value_len_max: int
    learners: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    prefer: str
    follow_readers: bool
    default_ttl_ms: int
    group_separator: bytes
    keep_deletes_ms: int
    compress: bool
    max_size_bytes: int
    size_bytes: int
    keep_changes_ms: int
    def __init__(self, keyspace_id: _Optional[int] = ..., name: _Optional[str] = ..., type: _Optional[_Union[ValueType, str]] = ..., ranges: _Optional[int] = ..., place: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., log_only: _Optional[bool] = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., value_len_max: _Optional[int] = ..., learners: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., prefer: _Optional[str] = ..., follow_readers: _Optional[bool] = ..., default_ttl_ms: _Optional[int] = ..., group_separator: _Optional[bytes] = ..., keep_deletes_ms: _Optional[int] = ..., compress: _Optional[bool] = ..., max_size_bytes: _Optional[int] = ..., size_bytes: _Optional[int] = ..., keep_changes_ms: _Optional[int] = ...) -> None: ...

class DropKeyspaceRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DropKeyspaceReply(_message.Message):
    __slots__ = ("keyspace_id",)
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    def __init__(self, keyspace_id: _Optional[int] = ...) -> None: ...

class TransferLeaderRequest(_message.Message):
    __slots__ = ("range_id", "to_node")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    to_node: int
    def __init__(self, range_id: _Optional[int] = ..., to_node: _Optional[int] = ...) -> None: ...

class TransferLeaderReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MoveReplicaRequest(_message.Message):
    __slots__ = ("range_id", "from_node", "to_node", "timeout_ms")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    from_node: int
    to_node: int
    timeout_ms: int
    def __init__(self, range_id: _Optional[int] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class MoveReplicaReply(_message.Message):
    __slots__ = ("done", "waits_for")
    DONE_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    done: bool
    waits_for: str
    def __init__(self, done: _Optional[bool] = ..., waits_for: _Optional[str] = ...) -> None: ...

class ListMovesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListMovesReply(_message.Message):
    __slots__ = ("moves", "paused", "now_unix_ms")
    MOVES_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    NOW_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    moves: _containers.RepeatedCompositeFieldContainer[MoveStatus]
    paused: bool
    now_unix_ms: int
    def __init__(self, moves: _Optional[_Iterable[_Union[MoveStatus, _Mapping]]] = ..., paused: _Optional[bool] = ..., now_unix_ms: _Optional[int] = ...) -> None: ...

class MoveStatus(_message.Message):
    __slots__ = ("range_id", "keyspace", "reason", "from_node", "to_node", "bytes", "began_unix_ms", "ended_unix_ms", "state", "progress")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    BEGAN_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    reason: str
    from_node: int
    to_node: int
    bytes: int
    began_unix_ms: int
    ended_unix_ms: int
    state: MoveState
    progress: str
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., reason: _Optional[str] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., bytes: _Optional[int] = ..., began_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., state: _Optional[_Union[MoveState, str]] = ..., progress: _Optional[str] = ...) -> None: ...

class CancelMoveRequest(_message.Message):
    __slots__ = ("range_id",)
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    def __init__(self, range_id: _Optional[int] = ...) -> None: ...

class CancelMoveReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SplitRangeRequest(_message.Message):
    __slots__ = ("keyspace", "key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class SplitRangeReply(_message.Message):
    __slots__ = ("left_range_id", "right_range_id", "created")
    LEFT_RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    RIGHT_RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    left_range_id: int
    right_range_id: int
    created: bool
    def __init__(self, left_range_id: _Optional[int] = ..., right_range_id: _Optional[int] = ..., created: _Optional[bool] = ...) -> None: ...

class MergeRangesRequest(_message.Message):
    __slots__ = ("keyspace", "range_id", "dry_run")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    range_id: int
    dry_run: bool
    def __init__(self, keyspace: _Optional[str] = ..., range_id: _Optional[int] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class MergeRangesReply(_message.Message):
    __slots__ = ("merged", "ranges", "range_id", "has_more", "waits_for", "kept")
    MERGED_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    merged: int
    ranges: int
    range_id: int
    has_more: bool
    waits_for: str
    kept: _containers.RepeatedCompositeFieldContainer[KeptBounds]
    def __init__(self, merged: _Optional[int] = ..., ranges: _Optional[int] = ..., range_id: _Optional[int] = ..., has_more: _Optional[bool] = ..., waits_for: _Optional[str] = ..., kept: _Optional[_Iterable[_Union[KeptBounds, _Mapping]]] = ...) -> None: ...

class KeptBounds(_message.Message):
    __slots__ = ("bounds", "reason")
    BOUNDS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    bounds: int
    reason: str
    def __init__(self, bounds: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class PurgeRequest(_message.Message):
    __slots__ = ("keyspace", "status_only")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    STATUS_ONLY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    status_only: bool
    def __init__(self, keyspace: _Optional[str] = ..., status_only: _Optional[bool] = ...) -> None: ...

class PurgeReply(_message.Message):
    __slots__ = ("number", "step", "waits_for", "finished")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    number: int
    step: int
    waits_for: _containers.RepeatedScalarFieldContainer[str]
    finished: PurgeResult
    def __init__(self, number: _Optional[int] = ..., step: _Optional[int] = ..., waits_for: _Optional[_Iterable[str]] = ..., finished: _Optional[_Union[PurgeResult, _Mapping]] = ...) -> None: ...

class PurgeResult(_message.Message):
    __slots__ = ("number", "called_unix_ms", "keyspace", "stores", "remains", "removed_nodes")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    CALLED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    STORES_FIELD_NUMBER: _ClassVar[int]
    REMAINS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_NODES_FIELD_NUMBER: _ClassVar[int]
    number: int
    called_unix_ms: int
    keyspace: str
    stores: int
    remains: _containers.RepeatedScalarFieldContainer[str]
    removed_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, number: _Optional[int] = ..., called_unix_ms: _Optional[int] = ..., keyspace: _Optional[str] = ..., stores: _Optional[int] = ..., remains: _Optional[_Iterable[str]] = ..., removed_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class PlanRequest(_message.Message):
    __slots__ = ("join", "decommission")
    JOIN_FIELD_NUMBER: _ClassVar[int]
    DECOMMISSION_FIELD_NUMBER: _ClassVar[int]
    join: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    decommission: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, join: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., decommission: _Optional[_Iterable[int]] = ...) -> None: ...

class PlanReply(_message.Message):
    __slots__ = ("moves", "blocked", "new_nodes", "takes_ms")
    MOVES_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    NEW_NODES_FIELD_NUMBER: _ClassVar[int]
    TAKES_MS_FIELD_NUMBER: _ClassVar[int]
    moves: _containers.RepeatedCompositeFieldContainer[PlannedMove]
    blocked: _containers.RepeatedCompositeFieldContainer[BlockedMove]
    new_nodes: _containers.RepeatedCompositeFieldContainer[NewNode]
    takes_ms: int
    def __init__(self, moves: _Optional[_Iterable[_Union[PlannedMove, _Mapping]]] = ..., blocked: _Optional[_Iterable[_Union[BlockedMove, _Mapping]]] = ..., new_nodes: _Optional[_Iterable[_Union[NewNode, _Mapping]]] = ..., takes_ms: _Optional[int] = ...) -> None: ...

class NewNode(_message.Message):
    __slots__ = ("node", "region")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    node: int
    region: str
    def __init__(self, node: _Optional[int] = ..., region: _Optional[str] = ...) -> None: ...

class PlannedMove(_message.Message):
    __slots__ = ("range_id", "keyspace", "reason", "from_node", "to_node", "bytes", "leader")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    reason: str
    from_node: int
    to_node: int
    bytes: int
    leader: bool
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., reason: _Optional[str] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., bytes: _Optional[int] = ..., leader: _Optional[bool] = ...) -> None: ...

class BlockedMove(_message.Message):
    __slots__ = ("range_id", "keyspace", "reason", "why")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    reason: str
    why: str
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., reason: _Optional[str] = ..., why: _Optional[str] = ...) -> None: ...

class LoadRequest(_message.Message):
    __slots__ = ("keyspace", "limit", "range_ids")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    RANGE_IDS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    limit: int
    range_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, keyspace: _Optional[str] = ..., limit: _Optional[int] = ..., range_ids: _Optional[_Iterable[int]] = ...) -> None: ...

class LoadReply(_message.Message):
    __slots__ = ("nodes", "regions", "ranges", "keys", "range_count", "round_trips", "keyspaces")
    NODES_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    RANGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIPS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeLoad]
    regions: _containers.RepeatedCompositeFieldContainer[RegionLoad]
    ranges: _containers.RepeatedCompositeFieldContainer[RangeLoad]
    keys: _containers.RepeatedCompositeFieldContainer[HotKey]
    range_count: int
    round_trips: _containers.RepeatedCompositeFieldContainer[RoundTrip]
    keyspaces: _containers.RepeatedCompositeFieldContainer[KeyspaceLoad]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeLoad, _Mapping]]] = ..., regions: _Optional[_Iterable[_Union[RegionLoad, _Mapping]]] = ..., ranges: _Optional[_Iterable[_Union[RangeLoad, _Mapping]]] = ..., keys: _Optional[_Iterable[_Union[HotKey, _Mapping]]] = ..., range_count: _Optional[int] = ..., round_trips: _Optional[_Iterable[_Union[RoundTrip, _Mapping]]] = ..., keyspaces: _Optional[_Iterable[_Union[KeyspaceLoad, _Mapping]]] = ...) -> None: ...

class KeyspaceLoad(_message.Message):
    __slots__ = ("keyspace", "bytes", "served")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    bytes: int
    served: Rates
    def __init__(self, keyspace: _Optional[str] = ..., bytes: _Optional[int] = ..., served: _Optional[_Union[Rates, _Mapping]] = ...) -> None: ...

class RoundTrip(_message.Message):
    __slots__ = ("from_region", "to_region", "round_trip_us")
    FROM_REGION_FIELD_NUMBER: _ClassVar[int]
    TO_REGION_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    from_region: str
    to_region: str
    round_trip_us: int
    def __init__(self, from_region: _Optional[str] = ..., to_region: _Optional[str] = ..., round_trip_us: _Optional[int] = ...) -> None: ...

class Rates(_message.Message):
    __slots__ = ("log_writes", "strict_reads", "local_writes", "local_reads")
    LOG_WRITES_FIELD_NUMBER: _ClassVar[int]
    STRICT_READS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_WRITES_FIELD_NUMBER: _ClassVar[int]
    LOCAL_READS_FIELD_NUMBER: _ClassVar[int]
    log_writes: float
    strict_reads: float
    local_writes: float
    local_reads: float
    def __init__(self, log_writes: _Optional[float] = ..., strict_reads: _Optional[float] = ..., local_writes: _Optional[float] = ..., local_reads: _Optional[float] = ...) -> None: ...

class NodeLoad(_message.Message):
    __slots__ = ("node", "region", "answered", "replicas", "leaders", "bytes", "served", "lag_entries", "unfolded_writes", "unfolded_age_ms", "disk_bytes", "disk_free_bytes", "latencies")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    LEADERS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    UNFOLDED_WRITES_FIELD_NUMBER: _ClassVar[int]
    UNFOLDED_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LATENCIES_FIELD_NUMBER: _ClassVar[int]
    node: int
    region: str
    answered: bool
    replicas: int
    leaders: int
    bytes: int
    served: Rates
    lag_entries: int
    unfolded_writes: int
    unfolded_age_ms: int
    disk_bytes: int
    disk_free_bytes: int
    latencies: _containers.RepeatedCompositeFieldContainer[Latencies]
    def __init__(self, node: _Optional[int] = ..., region: _Optional[str] = ..., answered: _Optional[bool] = ..., replicas: _Optional[int] = ..., leaders: _Optional[int] = ..., bytes: _Optional[int] = ..., served: _Optional[_Union[Rates, _Mapping]] = ..., lag_entries: _Optional[int] = ..., unfolded_writes: _Optional[int] = ..., unfolded_age_ms: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., disk_free_bytes: _Optional[int] = ..., latencies: _Optional[_Iterable[_Union[Latencies, _Mapping]]] = ...) -> None: ...

class Latencies(_message.Message):
    __slots__ = ("level", "writes", "buckets")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    level: _types_pb2.Level
    writes: bool
    buckets: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, level: _Optional[_Union[_types_pb2.Level, str]] = ..., writes: _Optional[bool] = ..., buckets: _Optional[_Iterable[int]] = ...) -> None: ...

class RegionLoad(_message.Message):
    __slots__ = ("region", "sent")
    REGION_FIELD_NUMBER: _ClassVar[int]
    SENT_FIELD_NUMBER: _ClassVar[int]
    region: str
    sent: Rates
    def __init__(self, region: _Optional[str] = ..., sent: _Optional[_Union[Rates, _Mapping]] = ...) -> None: ...

class RangeLoad(_message.Message):
    __slots__ = ("range_id", "keyspace", "start", "end", "leader", "bytes", "regions", "heat", "lag_entries")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    HEAT_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    start: bytes
    end: bytes
    leader: int
    bytes: int
    regions: _containers.RepeatedCompositeFieldContainer[RegionLoad]
    heat: Heat
    lag_entries: int
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., leader: _Optional[int] = ..., bytes: _Optional[int] = ..., regions: _Optional[_Iterable[_Union[RegionLoad, _Mapping]]] = ..., heat: _Optional[_Union[Heat, str]] = ..., lag_entries: _Optional[int] = ...) -> None: ...

class HotKey(_message.Message):
    __slots__ = ("range_id", "keyspace", "key", "rate")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    key: bytes
    rate: float
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., rate: _Optional[float] = ...) -> None: ...

class FinishUpgradeRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FinishUpgradeReply(_message.Message):
    __slots__ = ("feature_level",)
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    feature_level: int
    def __init__(self, feature_level: _Optional[int] = ...) -> None: ...

class ExplainRangeRequest(_message.Message):
    __slots__ = ("range_id",)
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    def __init__(self, range_id: _Optional[int] = ...) -> None: ...

class ExplainRangeReply(_message.Message):
    __slots__ = ("range", "replicas", "reasons", "improvements")
    RANGE_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    REASONS_FIELD_NUMBER: _ClassVar[int]
    IMPROVEMENTS_FIELD_NUMBER: _ClassVar[int]
    range: RangeLoad
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaPlace]
    reasons: _containers.RepeatedScalarFieldContainer[str]
    improvements: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, range: _Optional[_Union[RangeLoad, _Mapping]] = ..., replicas: _Optional[_Iterable[_Union[ReplicaPlace, _Mapping]]] = ..., reasons: _Optional[_Iterable[str]] = ..., improvements: _Optional[_Iterable[str]] = ...) -> None: ...

class ReplicaPlace(_message.Message):
    __slots__ = ("node", "region", "zone", "learner")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    LEARNER_FIELD_NUMBER: _ClassVar[int]
    node: int
    region: str
    zone: str
    learner: bool
    def __init__(self, node: _Optional[int] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., learner: _Optional[bool] = ...) -> None: ...

class ExplainKeyRequest(_message.Message):
    __slots__ = ("keyspace", "key", "place", "learners", "prefer", "home", "home_survives_region")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    HOME_FIELD_NUMBER: _ClassVar[int]
    HOME_SURVIVES_REGION_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    place: Placement
    learners: Placement
    prefer: str
    home: str
    home_survives_region: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., place: _Optional[_Union[Placement, _Mapping]] = ..., learners: _Optional[_Union[Placement, _Mapping]] = ..., prefer: _Optional[str] = ..., home: _Optional[str] = ..., home_survives_region: _Optional[bool] = ...) -> None: ...

class ExplainKeyReply(_message.Message):
    __slots__ = ("range_id", "keyspace", "preview", "replicas", "levels", "round_trips", "notes")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREVIEW_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    LEVELS_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIPS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    keyspace: str
    preview: bool
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaPlace]
    levels: _containers.RepeatedCompositeFieldContainer[LevelPrediction]
    round_trips: _containers.RepeatedCompositeFieldContainer[RoundTrip]
    notes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., preview: _Optional[bool] = ..., replicas: _Optional[_Iterable[_Union[ReplicaPlace, _Mapping]]] = ..., levels: _Optional[_Iterable[_Union[LevelPrediction, _Mapping]]] = ..., round_trips: _Optional[_Iterable[_Union[RoundTrip, _Mapping]]] = ..., notes: _Optional[_Iterable[str]] = ...) -> None: ...

class LevelPrediction(_message.Message):
    __slots__ = ("level", "regions", "reads_stopped_by", "writes_stopped_by", "writes_refused")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    READS_STOPPED_BY_FIELD_NUMBER: _ClassVar[int]
    WRITES_STOPPED_BY_FIELD_NUMBER: _ClassVar[int]
    WRITES_REFUSED_FIELD_NUMBER: _ClassVar[int]
    level: _types_pb2.Level
    regions: _containers.RepeatedCompositeFieldContainer[RegionPrediction]
    reads_stopped_by: _containers.RepeatedScalarFieldContainer[str]
    writes_stopped_by: _containers.RepeatedScalarFieldContainer[str]
    writes_refused: bool
    def __init__(self, level: _Optional[_Union[_types_pb2.Level, str]] = ..., regions: _Optional[_Iterable[_Union[RegionPrediction, _Mapping]]] = ..., reads_stopped_by: _Optional[_Iterable[str]] = ..., writes_stopped_by: _Optional[_Iterable[str]] = ..., writes_refused: _Optional[bool] = ...) -> None: ...

class RegionPrediction(_message.Message):
    __slots__ = ("region", "read_us", "write_us", "limit_us", "reads_when_cut_off", "writes_when_cut_off")
    REGION_FIELD_NUMBER: _ClassVar[int]
    READ_US_FIELD_NUMBER: _ClassVar[int]
    WRITE_US_FIELD_NUMBER: _ClassVar[int]
    LIMIT_US_FIELD_NUMBER: _ClassVar[int]
    READS_WHEN_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    WRITES_WHEN_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    region: str
    read_us: int
    write_us: int
    limit_us: int
    reads_when_cut_off: bool
    writes_when_cut_off: bool
    def __init__(self, region: _Optional[str] = ..., read_us: _Optional[int] = ..., write_us: _Optional[int] = ..., limit_us: _Optional[int] = ..., reads_when_cut_off: _Optional[bool] = ..., writes_when_cut_off: _Optional[bool] = ...) -> None: ...

class SetRebalancerRequest(_message.Message):
    __slots__ = ("paused",)
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    paused: bool
    def __init__(self, paused: _Optional[bool] = ...) -> None: ...

class SetRebalancerReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SetNodeRequest(_message.Message):
    __slots__ = ("node", "wanted")
    NODE_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    node: int
    wanted: NodeState
    def __init__(self, node: _Optional[int] = ..., wanted: _Optional[_Union[NodeState, str]] = ...) -> None: ...

class SetNodeReply(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: NodeStatus
    def __init__(self, node: _Optional[_Union[NodeStatus, _Mapping]] = ...) -> None: ...

class AlterKeyspaceRequest(_message.Message):
    __slots__ = ("name", "place", "learners", "default_level", "value_len_max", "prefer", "follow_readers", "default_ttl_ms", "keep_deletes_ms", "compress", "max_size_bytes", "keep_changes_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    VALUE_LEN_MAX_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_READERS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    KEEP_DELETES_MS_FIELD_NUMBER: _ClassVar[int]
    COMPRESS_FIELD_NUMBER: _ClassVar[int]
    MAX_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    KEEP_CHANGES_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    place: Placement
    learners: Placement
    default_level: _types_pb2.Level
    value_len_max: int
    prefer: str
    follow_readers: bool
    default_ttl_ms: int
    keep_deletes_ms: int
    compress: bool
    max_size_bytes: int
    keep_changes_ms: int
    def __init__(self, name: _Optional[str] = ..., place: _Optional[_Union[Placement, _Mapping]] = ..., learners: _Optional[_Union[Placement, _Mapping]] = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., value_len_max: _Optional[int] = ..., prefer: _Optional[str] = ..., follow_readers: _Optional[bool] = ..., default_ttl_ms: _Optional[int] = ..., keep_deletes_ms: _Optional[int] = ..., compress: _Optional[bool] = ..., max_size_bytes: _Optional[int] = ..., keep_changes_ms: _Optional[int] = ...) -> None: ...

class Placement(_message.Message):
    __slots__ = ("regions",)
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    regions: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    def __init__(self, regions: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ...) -> None: ...

class AlterKeyspaceReply(_message.Message):
    __slots__ = ("keyspace",)
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: KeyspaceStatus
    def __init__(self, keyspace: _Optional[_Union[KeyspaceStatus, _Mapping]] = ...) -> None: ...

class Home(_message.Message):
    __slots__ = ("prefix", "region", "survive")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    SURVIVE_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    region: str
    survive: Survive
    def __init__(self, prefix: _Optional[bytes] = ..., region: _Optional[str] = ..., survive: _Optional[_Union[Survive, str]] = ...) -> None: ...

class SetHomeRequest(_message.Message):
    __slots__ = ("keyspace", "home", "remove")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    HOME_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    home: Home
    remove: bool
    def __init__(self, keyspace: _Optional[str] = ..., home: _Optional[_Union[Home, _Mapping]] = ..., remove: _Optional[bool] = ...) -> None: ...

class SetHomeReply(_message.Message):
    __slots__ = ("changed",)
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    def __init__(self, changed: _Optional[bool] = ...) -> None: ...

class ListHomesRequest(_message.Message):
    __slots__ = ("keyspace",)
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ...) -> None: ...

class ListHomesReply(_message.Message):
    __slots__ = ("homes",)
    HOMES_FIELD_NUMBER: _ClassVar[int]
    homes: _containers.RepeatedCompositeFieldContainer[HomeStatus]
    def __init__(self, homes: _Optional[_Iterable[_Union[HomeStatus, _Mapping]]] = ...) -> None: ...

class HomeStatus(_message.Message):
    __slots__ = ("home", "ranges", "waits_for")
    HOME_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    home: Home
    ranges: int
    waits_for: str
    def __init__(self, home: _Optional[_Union[Home, _Mapping]] = ..., ranges: _Optional[int] = ..., waits_for: _Optional[str] = ...) -> None: ...

class AuditRequest(_message.Message):
    __slots__ = ("range_id", "timeout_ms")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    timeout_ms: int
    def __init__(self, range_id: _Optional[int] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class AuditReply(_message.Message):
    __slots__ = ("range_id", "epoch", "keyspace", "index", "replicas", "verdict")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    VERDICT_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    epoch: int
    keyspace: str
    index: int
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaAudit]
    verdict: AuditVerdict
    def __init__(self, range_id: _Optional[int] = ..., epoch: _Optional[int] = ..., keyspace: _Optional[str] = ..., index: _Optional[int] = ..., replicas: _Optional[_Iterable[_Union[ReplicaAudit, _Mapping]]] = ..., verdict: _Optional[_Union[AuditVerdict, str]] = ...) -> None: ...

class ReplicaAudit(_message.Message):
    __slots__ = ("node", "generation", "region", "role", "differs", "checksum", "rows", "keys", "why")
    NODE_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    DIFFERS_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    node: int
    generation: int
    region: str
    role: _types_pb2.Role
    differs: bool
    checksum: int
    rows: int
    keys: int
    why: str
    def __init__(self, node: _Optional[int] = ..., generation: _Optional[int] = ..., region: _Optional[str] = ..., role: _Optional[_Union[_types_pb2.Role, str]] = ..., differs: _Optional[bool] = ..., checksum: _Optional[int] = ..., rows: _Optional[int] = ..., keys: _Optional[int] = ..., why: _Optional[str] = ...) -> None: ...

class User(_message.Message):
    __slots__ = ("name", "roles", "has_password", "token_ids", "cert_subject", "operations", "bytes", "token_expiries")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    HAS_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    TOKEN_IDS_FIELD_NUMBER: _ClassVar[int]
    CERT_SUBJECT_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_EXPIRIES_FIELD_NUMBER: _ClassVar[int]
    name: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    has_password: bool
    token_ids: _containers.RepeatedScalarFieldContainer[str]
    cert_subject: str
    operations: _types_pb2.Rate
    bytes: _types_pb2.Rate
    token_expiries: _containers.RepeatedCompositeFieldContainer[TokenExpiry]
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., has_password: _Optional[bool] = ..., token_ids: _Optional[_Iterable[str]] = ..., cert_subject: _Optional[str] = ..., operations: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., bytes: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., token_expiries: _Optional[_Iterable[_Union[TokenExpiry, _Mapping]]] = ...) -> None: ...

class TokenExpiry(_message.Message):
    __slots__ = ("id", "at_unix_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    AT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    at_unix_ms: int
    def __init__(self, id: _Optional[str] = ..., at_unix_ms: _Optional[int] = ...) -> None: ...

class RoleGrant(_message.Message):
    __slots__ = ("name", "rights", "keyspace", "prefix", "max_level")
    NAME_FIELD_NUMBER: _ClassVar[int]
    RIGHTS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    MAX_LEVEL_FIELD_NUMBER: _ClassVar[int]
    name: str
    rights: _containers.RepeatedScalarFieldContainer[str]
    keyspace: str
    prefix: bytes
    max_level: _types_pb2.Level
    def __init__(self, name: _Optional[str] = ..., rights: _Optional[_Iterable[str]] = ..., keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ..., max_level: _Optional[_Union[_types_pb2.Level, str]] = ...) -> None: ...

class SetUserRequest(_message.Message):
    __slots__ = ("name", "change", "roles", "password", "new_token", "revoke_tokens", "cert_subject", "operations", "bytes", "new_token_ttl_ms")
    class Change(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        CHANGE_UNSPECIFIED: _ClassVar[SetUserRequest.Change]
        CHANGE_CREATE: _ClassVar[SetUserRequest.Change]
        CHANGE_GRANT: _ClassVar[SetUserRequest.Change]
        CHANGE_REVOKE: _ClassVar[SetUserRequest.Change]
        CHANGE_REMOVE: _ClassVar[SetUserRequest.Change]
        CHANGE_ALTER: _ClassVar[SetUserRequest.Change]
    CHANGE_UNSPECIFIED: SetUserRequest.Change
    CHANGE_CREATE: SetUserRequest.Change
    CHANGE_GRANT: SetUserRequest.Change
    CHANGE_REVOKE: SetUserRequest.Change
    CHANGE_REMOVE: SetUserRequest.Change
    CHANGE_ALTER: SetUserRequest.Change
    NAME_FIELD_NUMBER: _ClassVar[int]
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_FIELD_NUMBER: _ClassVar[int]
    NEW_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVOKE_TOKENS_FIELD_NUMBER: _ClassVar[int]
    CERT_SUBJECT_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    NEW_TOKEN_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    change: SetUserRequest.Change
    roles: _containers.RepeatedScalarFieldContainer[str]
    password: str
    new_token: bool
    revoke_tokens: _containers.RepeatedScalarFieldContainer[str]
    cert_subject: str
    operations: _types_pb2.Rate
    bytes: _types_pb2.Rate
    new_token_ttl_ms: int
    def __init__(self, name: _Optional[str] = ..., change: _Optional[_Union[SetUserRequest.Change, str]] = ..., roles: _Optional[_Iterable[str]] = ..., password: _Optional[str] = ..., new_token: _Optional[bool] = ..., revoke_tokens: _Optional[_Iterable[str]] = ..., cert_subject: _Optional[str] = ..., operations: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., bytes: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., new_token_ttl_ms: _Optional[int] = ...) -> None: ...

class SetUserReply(_message.Message):
    __slots__ = ("user", "token", "unconfirmed_nodes")
    USER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_NODES_FIELD_NUMBER: _ClassVar[int]
    user: User
    token: str
    unconfirmed_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, user: _Optional[_Union[User, _Mapping]] = ..., token: _Optional[str] = ..., unconfirmed_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class SetRoleRequest(_message.Message):
    __slots__ = ("role", "remove", "replace")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    role: RoleGrant
    remove: bool
    replace: bool
    def __init__(self, role: _Optional[_Union[RoleGrant, _Mapping]] = ..., remove: _Optional[bool] = ..., replace: _Optional[bool] = ...) -> None: ...

class SetRoleReply(_message.Message):
    __slots__ = ("unconfirmed_nodes",)
    UNCONFIRMED_NODES_FIELD_NUMBER: _ClassVar[int]
    unconfirmed_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, unconfirmed_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class ListUsersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListUsersReply(_message.Message):
    __slots__ = ("users", "roles")
    USERS_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    users: _containers.RepeatedCompositeFieldContainer[User]
    roles: _containers.RepeatedCompositeFieldContainer[RoleGrant]
    def __init__(self, users: _Optional[_Iterable[_Union[User, _Mapping]]] = ..., roles: _Optional[_Iterable[_Union[RoleGrant, _Mapping]]] = ...) -> None: ...

class ExportKeyspacesRequest(_message.Message):
    __slots__ = ("check", "cut")
    CHECK_FIELD_NUMBER: _ClassVar[int]
    CUT_FIELD_NUMBER: _ClassVar[int]
    check: CreateKeyspaceRequest
    cut: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, check: _Optional[_Union[CreateKeyspaceRequest, _Mapping]] = ..., cut: _Optional[_Iterable[int]] = ...) -> None: ...

class ExportKeyspacesReply(_message.Message):
    __slots__ = ("keyspaces", "cut_time")
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    CUT_TIME_FIELD_NUMBER: _ClassVar[int]
    keyspaces: _containers.RepeatedCompositeFieldContainer[ExportedKeyspace]
    cut_time: int
    def __init__(self, keyspaces: _Optional[_Iterable[_Union[ExportedKeyspace, _Mapping]]] = ..., cut_time: _Optional[int] = ...) -> None: ...

class ExportedKeyspace(_message.Message):
    __slots__ = ("keyspace_id", "settings")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    settings: CreateKeyspaceRequest
    def __init__(self, keyspace_id: _Optional[int] = ..., settings: _Optional[_Union[CreateKeyspaceRequest, _Mapping]] = ...) -> None: ...

class ExportUsersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Accounts(_message.Message):
    __slots__ = ("roles", "users")
    ROLES_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    roles: _containers.RepeatedCompositeFieldContainer[RoleGrant]
    users: _containers.RepeatedCompositeFieldContainer[Account]
    def __init__(self, roles: _Optional[_Iterable[_Union[RoleGrant, _Mapping]]] = ..., users: _Optional[_Iterable[_Union[Account, _Mapping]]] = ...) -> None: ...

class Account(_message.Message):
    __slots__ = ("user", "password_hash", "token_hashes", "expiring_tokens")
    USER_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_HASH_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASHES_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_TOKENS_FIELD_NUMBER: _ClassVar[int]
    user: User
    password_hash: str
    token_hashes: _containers.RepeatedScalarFieldContainer[bytes]
    expiring_tokens: _containers.RepeatedCompositeFieldContainer[ExpiringToken]
    def __init__(self, user: _Optional[_Union[User, _Mapping]] = ..., password_hash: _Optional[str] = ..., token_hashes: _Optional[_Iterable[bytes]] = ..., expiring_tokens: _Optional[_Iterable[_Union[ExpiringToken, _Mapping]]] = ...) -> None: ...

class ExpiringToken(_message.Message):
    __slots__ = ("hash", "expires_at_unix_ms")
    HASH_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    hash: bytes
    expires_at_unix_ms: int
    def __init__(self, hash: _Optional[bytes] = ..., expires_at_unix_ms: _Optional[int] = ...) -> None: ...

class ImportUsersReply(_message.Message):
    __slots__ = ("kept",)
    KEPT_FIELD_NUMBER: _ClassVar[int]
    kept: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, kept: _Optional[_Iterable[str]] = ...) -> None: ...

class SurveyStoreRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SurveyStoreReply(_message.Message):
    __slots__ = ("survey",)
    SURVEY_FIELD_NUMBER: _ClassVar[int]
    survey: bytes
    def __init__(self, survey: _Optional[bytes] = ...) -> None: ...

class ApplyRecoveryRequest(_message.Message):
    __slots__ = ("plan", "check")
    PLAN_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    plan: bytes
    check: bool
    def __init__(self, plan: _Optional[bytes] = ..., check: _Optional[bool] = ...) -> None: ...

class ApplyRecoveryReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTransactionsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTransactionsReply(_message.Message):
    __slots__ = ("transactions", "has_more")
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    transactions: _containers.RepeatedCompositeFieldContainer[OpenTransaction]
    has_more: bool
    def __init__(self, transactions: _Optional[_Iterable[_Union[OpenTransaction, _Mapping]]] = ..., has_more: _Optional[bool] = ...) -> None: ...

class OpenTransaction(_message.Message):
    __slots__ = ("id", "coordinator", "age_ms", "committed", "keys", "waits_for", "stopped_folds")
    ID_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    STOPPED_FOLDS_FIELD_NUMBER: _ClassVar[int]
    id: str
    coordinator: int
    age_ms: int
    committed: bool
    keys: _containers.RepeatedCompositeFieldContainer[TransactionKey]
    waits_for: _containers.RepeatedCompositeFieldContainer[AwaitedRange]
    stopped_folds: _containers.RepeatedCompositeFieldContainer[StoppedFold]
    def __init__(self, id: _Optional[str] = ..., coordinator: _Optional[int] = ..., age_ms: _Optional[int] = ..., committed: _Optional[bool] = ..., keys: _Optional[_Iterable[_Union[TransactionKey, _Mapping]]] = ..., waits_for: _Optional[_Iterable[_Union[AwaitedRange, _Mapping]]] = ..., stopped_folds: _Optional[_Iterable[_Union[StoppedFold, _Mapping]]] = ...) -> None: ...

class TransactionKey(_message.Message):
    __slots__ = ("keyspace", "key", "range_id", "locked", "starts_span")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    LOCKED_FIELD_NUMBER: _ClassVar[int]
    STARTS_SPAN_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    range_id: int
    locked: bool
    starts_span: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., range_id: _Optional[int] = ..., locked: _Optional[bool] = ..., starts_span: _Optional[bool] = ...) -> None: ...

class AwaitedRange(_message.Message):
    __slots__ = ("range_id", "error")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    error: str
    def __init__(self, range_id: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class StoppedFold(_message.Message):
    __slots__ = ("range_id", "origin")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    origin: int
    def __init__(self, range_id: _Optional[int] = ..., origin: _Optional[int] = ...) -> None: ...

class ListEventsRequest(_message.Message):
    __slots__ = ("age_max_ms", "kinds", "limit")
    AGE_MAX_MS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    age_max_ms: int
    kinds: _containers.RepeatedScalarFieldContainer[str]
    limit: int
    def __init__(self, age_max_ms: _Optional[int] = ..., kinds: _Optional[_Iterable[str]] = ..., limit: _Optional[int] = ...) -> None: ...

class ListEventsReply(_message.Message):
    __slots__ = ("events", "missing")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[ClusterEvent]
    missing: _containers.RepeatedCompositeFieldContainer[MissingNode]
    def __init__(self, events: _Optional[_Iterable[_Union[ClusterEvent, _Mapping]]] = ..., missing: _Optional[_Iterable[_Union[MissingNode, _Mapping]]] = ...) -> None: ...

class ClusterEvent(_message.Message):
    __slots__ = ("node", "unix_ms", "kind", "message")
    NODE_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    node: int
    unix_ms: int
    kind: str
    message: str
    def __init__(self, node: _Optional[int] = ..., unix_ms: _Optional[int] = ..., kind: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class MissingNode(_message.Message):
    __slots__ = ("node", "why")
    NODE_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    node: int
    why: str
    def __init__(self, node: _Optional[int] = ..., why: _Optional[str] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("latencies",)
    LATENCIES_FIELD_NUMBER: _ClassVar[int]
    latencies: bool
    def __init__(self, latencies: _Optional[bool] = ...) -> None: ...

class HistoryReply(_message.Message):
    __slots__ = ("samples", "missing", "now_unix_ms")
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    NOW_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    samples: _containers.RepeatedCompositeFieldContainer[HistorySample]
    missing: _containers.RepeatedCompositeFieldContainer[MissingNode]
    now_unix_ms: int
    def __init__(self, samples: _Optional[_Iterable[_Union[HistorySample, _Mapping]]] = ..., missing: _Optional[_Iterable[_Union[MissingNode, _Mapping]]] = ..., now_unix_ms: _Optional[int] = ...) -> None: ...

class HistorySample(_message.Message):
    __slots__ = ("from_unix_ms", "to_unix_ms", "latencies", "errors", "conflicts")
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    TO_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    LATENCIES_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    from_unix_ms: int
    to_unix_ms: int
    latencies: _containers.RepeatedCompositeFieldContainer[Latencies]
    errors: _containers.RepeatedCompositeFieldContainer[ErrorCount]
    conflicts: _containers.RepeatedCompositeFieldContainer[ErrorCount]
    def __init__(self, from_unix_ms: _Optional[int] = ..., to_unix_ms: _Optional[int] = ..., latencies: _Optional[_Iterable[_Union[Latencies, _Mapping]]] = ..., errors: _Optional[_Iterable[_Union[ErrorCount, _Mapping]]] = ..., conflicts: _Optional[_Iterable[_Union[ErrorCount, _Mapping]]] = ...) -> None: ...

class ErrorCount(_message.Message):
    __slots__ = ("reason", "count")
    REASON_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    reason: str
    count: int
    def __init__(self, reason: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class DiagnoseRequest(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: int
    def __init__(self, node: _Optional[int] = ...) -> None: ...

class DiagnoseReply(_message.Message):
    __slots__ = ("status", "metrics", "config", "settings")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    METRICS_FIELD_NUMBER: _ClassVar[int]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    status: StatusReply
    metrics: str
    config: str
    settings: RuntimeSettings
    def __init__(self, status: _Optional[_Union[StatusReply, _Mapping]] = ..., metrics: _Optional[str] = ..., config: _Optional[str] = ..., settings: _Optional[_Union[RuntimeSettings, _Mapping]] = ...) -> None: ...

class ConfigureRequest(_message.Message):
    __slots__ = ("node", "settings")
    NODE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    node: int
    settings: RuntimeSettings
    def __init__(self, node: _Optional[int] = ..., settings: _Optional[_Union[RuntimeSettings, _Mapping]] = ...) -> None: ...

class ConfigureReply(_message.Message):
    __slots__ = ("nodes", "missing")
    NODES_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeSettings]
    missing: _containers.RepeatedCompositeFieldContainer[MissingNode]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeSettings, _Mapping]]] = ..., missing: _Optional[_Iterable[_Union[MissingNode, _Mapping]]] = ...) -> None: ...

class NodeSettings(_message.Message):
    __slots__ = ("node", "settings")
    NODE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    node: int
    settings: RuntimeSettings
    def __init__(self, node: _Optional[int] = ..., settings: _Optional[_Union[RuntimeSettings, _Mapping]] = ...) -> None: ...

class RuntimeSettings(_message.Message):
    __slots__ = ("log_level", "slow_request_ms", "snapshot_bytes_per_second", "background_bytes_per_second", "replace_after_ms")
    LOG_LEVEL_FIELD_NUMBER: _ClassVar[int]
    SLOW_REQUEST_MS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    BACKGROUND_BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    REPLACE_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    log_level: str
    slow_request_ms: int
    snapshot_bytes_per_second: int
    background_bytes_per_second: int
    replace_after_ms: int
    def __init__(self, log_level: _Optional[str] = ..., slow_request_ms: _Optional[int] = ..., snapshot_bytes_per_second: _Optional[int] = ..., background_bytes_per_second: _Optional[int] = ..., replace_after_ms: _Optional[int] = ...) -> None: ...

class RecordBackupRequest(_message.Message):
    __slots__ = ("place", "keyspace_ids", "moment", "every_ms")
    PLACE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_IDS_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    EVERY_MS_FIELD_NUMBER: _ClassVar[int]
    place: str
    keyspace_ids: _containers.RepeatedScalarFieldContainer[int]
    moment: int
    every_ms: int
    def __init__(self, place: _Optional[str] = ..., keyspace_ids: _Optional[_Iterable[int]] = ..., moment: _Optional[int] = ..., every_ms: _Optional[int] = ...) -> None: ...

class RecordBackupReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ForgetBackupRequest(_message.Message):
    __slots__ = ("place",)
    PLACE_FIELD_NUMBER: _ClassVar[int]
    place: str
    def __init__(self, place: _Optional[str] = ...) -> None: ...

class ForgetBackupReply(_message.Message):
    __slots__ = ("found",)
    FOUND_FIELD_NUMBER: _ClassVar[int]
    found: bool
    def __init__(self, found: _Optional[bool] = ...) -> None: ...

class BackupStatus(_message.Message):
    __slots__ = ("place", "moment", "age_ms", "overdue", "hold_left_ms")
    PLACE_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    HOLD_LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    place: str
    moment: int
    age_ms: int
    overdue: bool
    hold_left_ms: int
    def __init__(self, place: _Optional[str] = ..., moment: _Optional[int] = ..., age_ms: _Optional[int] = ..., overdue: _Optional[bool] = ..., hold_left_ms: _Optional[int] = ...) -> None: ...

class ConsumerLag(_message.Message):
    __slots__ = ("name", "keyspace", "lag_ms", "running", "failing", "hold_left_ms", "needs_old_changes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    FAILING_FIELD_NUMBER: _ClassVar[int]
    HOLD_LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    NEEDS_OLD_CHANGES_FIELD_NUMBER: _ClassVar[int]
    name: str
    keyspace: str
    lag_ms: int
    running: bool
    failing: bool
    hold_left_ms: int
    needs_old_changes: bool
    def __init__(self, name: _Optional[str] = ..., keyspace: _Optional[str] = ..., lag_ms: _Optional[int] = ..., running: _Optional[bool] = ..., failing: _Optional[bool] = ..., hold_left_ms: _Optional[int] = ..., needs_old_changes: _Optional[bool] = ...) -> None: ...
