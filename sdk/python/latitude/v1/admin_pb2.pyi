from latitude.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

AUDIT_VERDICT_DIFFERS: AuditVerdict
AUDIT_VERDICT_EQUAL: AuditVerdict
AUDIT_VERDICT_INCOMPLETE: AuditVerdict
AUDIT_VERDICT_UNSPECIFIED: AuditVerdict
DESCRIPTOR: _descriptor.FileDescriptor
HEAT_DIVISIBLE: Heat
HEAT_MOVING: Heat
HEAT_ONE_KEY: Heat
HEAT_UNSPECIFIED: Heat
HELD_BACK_AT_LEADER: HeldBack
HELD_BACK_BEING_FOLDED: HeldBack
HELD_BACK_LEADER_SILENT: HeldBack
HELD_BACK_NO_LEADER: HeldBack
HELD_BACK_NO_QUORUM: HeldBack
HELD_BACK_ON_ITS_WAY: HeldBack
HELD_BACK_REPLICA_CLOSED: HeldBack
HELD_BACK_UNSPECIFIED: HeldBack
MOVE_STATE_CANCELLED: MoveState
MOVE_STATE_DONE: MoveState
MOVE_STATE_DROPPED: MoveState
MOVE_STATE_JOINING: MoveState
MOVE_STATE_LEAVING: MoveState
MOVE_STATE_UNSPECIFIED: MoveState
NODE_STATE_GONE: NodeState
NODE_STATE_LEAVING: NodeState
NODE_STATE_UNSPECIFIED: NodeState
NODE_STATE_UP: NodeState
ORIGIN_STATE_ACTIVE: OriginState
ORIGIN_STATE_LOST: OriginState
ORIGIN_STATE_SEALED: OriginState
ORIGIN_STATE_SEALING: OriginState
ORIGIN_STATE_UNSPECIFIED: OriginState
SURVIVE_REGION: Survive
SURVIVE_UNSPECIFIED: Survive
SURVIVE_ZONE: Survive
VALUE_TYPE_COUNTER: ValueType
VALUE_TYPE_FLAG: ValueType
VALUE_TYPE_MAP: ValueType
VALUE_TYPE_REGISTER: ValueType
VALUE_TYPE_SET: ValueType
VALUE_TYPE_SIBLINGS: ValueType
VALUE_TYPE_UNSPECIFIED: ValueType

class Account(_message.Message):
    __slots__ = ["expiring_tokens", "password_hash", "token_hashes", "user"]
    EXPIRING_TOKENS_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_HASH_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASHES_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    expiring_tokens: _containers.RepeatedCompositeFieldContainer[ExpiringToken]
    password_hash: str
    token_hashes: _containers.RepeatedScalarFieldContainer[bytes]
    user: User
    def __init__(self, user: _Optional[_Union[User, _Mapping]] = ..., password_hash: _Optional[str] = ..., token_hashes: _Optional[_Iterable[bytes]] = ..., expiring_tokens: _Optional[_Iterable[_Union[ExpiringToken, _Mapping]]] = ...) -> None: ...

class Accounts(_message.Message):
    __slots__ = ["roles", "users"]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    roles: _containers.RepeatedCompositeFieldContainer[RoleGrant]
    users: _containers.RepeatedCompositeFieldContainer[Account]
    def __init__(self, roles: _Optional[_Iterable[_Union[RoleGrant, _Mapping]]] = ..., users: _Optional[_Iterable[_Union[Account, _Mapping]]] = ...) -> None: ...

class AlterKeyspaceReply(_message.Message):
    __slots__ = ["keyspace"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: KeyspaceStatus
    def __init__(self, keyspace: _Optional[_Union[KeyspaceStatus, _Mapping]] = ...) -> None: ...

class AlterKeyspaceRequest(_message.Message):
    __slots__ = ["compress", "default_level", "default_ttl_ms", "follow_readers", "keep_deletes_ms", "learners", "max_size_bytes", "name", "place", "prefer", "value_len_max"]
    COMPRESS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_READERS_FIELD_NUMBER: _ClassVar[int]
    KEEP_DELETES_MS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    MAX_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    VALUE_LEN_MAX_FIELD_NUMBER: _ClassVar[int]
    compress: bool
    default_level: _types_pb2.Level
    default_ttl_ms: int
    follow_readers: bool
    keep_deletes_ms: int
    learners: Placement
    max_size_bytes: int
    name: str
    place: Placement
    prefer: str
    value_len_max: int
    def __init__(self, name: _Optional[str] = ..., place: _Optional[_Union[Placement, _Mapping]] = ..., learners: _Optional[_Union[Placement, _Mapping]] = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., value_len_max: _Optional[int] = ..., prefer: _Optional[str] = ..., follow_readers: bool = ..., default_ttl_ms: _Optional[int] = ..., keep_deletes_ms: _Optional[int] = ..., compress: bool = ..., max_size_bytes: _Optional[int] = ...) -> None: ...

class ApplyRecoveryReply(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ApplyRecoveryRequest(_message.Message):
    __slots__ = ["check", "plan"]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    check: bool
    plan: bytes
    def __init__(self, plan: _Optional[bytes] = ..., check: bool = ...) -> None: ...

class AuditReply(_message.Message):
    __slots__ = ["epoch", "index", "keyspace", "range_id", "replicas", "verdict"]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    VERDICT_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    index: int
    keyspace: str
    range_id: int
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaAudit]
    verdict: AuditVerdict
    def __init__(self, range_id: _Optional[int] = ..., epoch: _Optional[int] = ..., keyspace: _Optional[str] = ..., index: _Optional[int] = ..., replicas: _Optional[_Iterable[_Union[ReplicaAudit, _Mapping]]] = ..., verdict: _Optional[_Union[AuditVerdict, str]] = ...) -> None: ...

class AuditRequest(_message.Message):
    __slots__ = ["range_id", "timeout_ms"]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    timeout_ms: int
    def __init__(self, range_id: _Optional[int] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class AwaitedRange(_message.Message):
    __slots__ = ["error", "range_id"]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    error: str
    range_id: int
    def __init__(self, range_id: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class BackupStatus(_message.Message):
    __slots__ = ["age_ms", "hold_left_ms", "moment", "overdue", "place"]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    HOLD_LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    age_ms: int
    hold_left_ms: int
    moment: int
    overdue: bool
    place: str
    def __init__(self, place: _Optional[str] = ..., moment: _Optional[int] = ..., age_ms: _Optional[int] = ..., overdue: bool = ..., hold_left_ms: _Optional[int] = ...) -> None: ...

class BlockedMove(_message.Message):
    __slots__ = ["keyspace", "range_id", "reason", "why"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    range_id: int
    reason: str
    why: str
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., reason: _Optional[str] = ..., why: _Optional[str] = ...) -> None: ...

class CancelMoveReply(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class CancelMoveRequest(_message.Message):
    __slots__ = ["range_id"]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    def __init__(self, range_id: _Optional[int] = ...) -> None: ...

class ClusterEvent(_message.Message):
    __slots__ = ["kind", "message", "node", "unix_ms"]
    KIND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    kind: str
    message: str
    node: int
    unix_ms: int
    def __init__(self, node: _Optional[int] = ..., unix_ms: _Optional[int] = ..., kind: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class ClusterHealth(_message.Message):
    __slots__ = ["advice", "healthy", "links", "needed", "nodes", "problems", "ranges", "shedding", "silent_nodes", "snapshots", "under_replicated", "unstable", "without_leader", "without_quorum"]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    HEALTHY_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    NEEDED_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    SHEDDING_FIELD_NUMBER: _ClassVar[int]
    SILENT_NODES_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    UNDER_REPLICATED_FIELD_NUMBER: _ClassVar[int]
    UNSTABLE_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_LEADER_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_QUORUM_FIELD_NUMBER: _ClassVar[int]
    advice: _containers.RepeatedScalarFieldContainer[str]
    healthy: bool
    links: _containers.RepeatedCompositeFieldContainer[LinkStatus]
    needed: _containers.RepeatedCompositeFieldContainer[NeededNode]
    nodes: int
    problems: _containers.RepeatedScalarFieldContainer[str]
    ranges: int
    shedding: _containers.RepeatedCompositeFieldContainer[Shedding]
    silent_nodes: _containers.RepeatedScalarFieldContainer[int]
    snapshots: _containers.RepeatedCompositeFieldContainer[SnapshotStatus]
    under_replicated: _containers.RepeatedScalarFieldContainer[int]
    unstable: _containers.RepeatedScalarFieldContainer[int]
    without_leader: _containers.RepeatedScalarFieldContainer[int]
    without_quorum: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, nodes: _Optional[int] = ..., ranges: _Optional[int] = ..., silent_nodes: _Optional[_Iterable[int]] = ..., under_replicated: _Optional[_Iterable[int]] = ..., without_quorum: _Optional[_Iterable[int]] = ..., healthy: bool = ..., problems: _Optional[_Iterable[str]] = ..., advice: _Optional[_Iterable[str]] = ..., without_leader: _Optional[_Iterable[int]] = ..., unstable: _Optional[_Iterable[int]] = ..., needed: _Optional[_Iterable[_Union[NeededNode, _Mapping]]] = ..., shedding: _Optional[_Iterable[_Union[Shedding, _Mapping]]] = ..., snapshots: _Optional[_Iterable[_Union[SnapshotStatus, _Mapping]]] = ..., links: _Optional[_Iterable[_Union[LinkStatus, _Mapping]]] = ...) -> None: ...

class ConfigureReply(_message.Message):
    __slots__ = ["missing", "nodes"]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    missing: _containers.RepeatedCompositeFieldContainer[MissingNode]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeSettings]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeSettings, _Mapping]]] = ..., missing: _Optional[_Iterable[_Union[MissingNode, _Mapping]]] = ...) -> None: ...

class ConfigureRequest(_message.Message):
    __slots__ = ["node", "settings"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    node: int
    settings: RuntimeSettings
    def __init__(self, node: _Optional[int] = ..., settings: _Optional[_Union[RuntimeSettings, _Mapping]] = ...) -> None: ...

class ConsumerLag(_message.Message):
    __slots__ = ["failing", "hold_left_ms", "keyspace", "lag_ms", "name", "running"]
    FAILING_FIELD_NUMBER: _ClassVar[int]
    HOLD_LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    failing: bool
    hold_left_ms: int
    keyspace: str
    lag_ms: int
    name: str
    running: bool
    def __init__(self, name: _Optional[str] = ..., keyspace: _Optional[str] = ..., lag_ms: _Optional[int] = ..., running: bool = ..., failing: bool = ..., hold_left_ms: _Optional[int] = ...) -> None: ...

class CreateKeyspaceReply(_message.Message):
    __slots__ = ["keyspace"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: KeyspaceStatus
    def __init__(self, keyspace: _Optional[_Union[KeyspaceStatus, _Mapping]] = ...) -> None: ...

class CreateKeyspaceRequest(_message.Message):
    __slots__ = ["compress", "default_level", "default_ttl_ms", "follow_readers", "group_separator", "homes", "keep_deletes_ms", "learners", "log_only", "max_size_bytes", "name", "place", "prefer", "ranges", "split_at", "type", "value_len_max"]
    COMPRESS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_READERS_FIELD_NUMBER: _ClassVar[int]
    GROUP_SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    HOMES_FIELD_NUMBER: _ClassVar[int]
    KEEP_DELETES_MS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    LOG_ONLY_FIELD_NUMBER: _ClassVar[int]
    MAX_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    SPLIT_AT_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_LEN_MAX_FIELD_NUMBER: _ClassVar[int]
    compress: bool
    default_level: _types_pb2.Level
    default_ttl_ms: int
    follow_readers: bool
    group_separator: bytes
    homes: _containers.RepeatedCompositeFieldContainer[Home]
    keep_deletes_ms: int
    learners: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    log_only: bool
    max_size_bytes: int
    name: str
    place: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    prefer: str
    ranges: int
    split_at: _containers.RepeatedScalarFieldContainer[bytes]
    type: ValueType
    value_len_max: int
    def __init__(self, name: _Optional[str] = ..., type: _Optional[_Union[ValueType, str]] = ..., ranges: _Optional[int] = ..., split_at: _Optional[_Iterable[bytes]] = ..., place: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., log_only: bool = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., value_len_max: _Optional[int] = ..., learners: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., prefer: _Optional[str] = ..., follow_readers: bool = ..., default_ttl_ms: _Optional[int] = ..., group_separator: _Optional[bytes] = ..., keep_deletes_ms: _Optional[int] = ..., compress: bool = ..., homes: _Optional[_Iterable[_Union[Home, _Mapping]]] = ..., max_size_bytes: _Optional[int] = ...) -> None: ...

class DiagnoseReply(_message.Message):
    __slots__ = ["config", "metrics", "settings", "status"]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    METRICS_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    config: str
    metrics: str
    settings: RuntimeSettings
    status: StatusReply
    def __init__(self, status: _Optional[_Union[StatusReply, _Mapping]] = ..., metrics: _Optional[str] = ..., config: _Optional[str] = ..., settings: _Optional[_Union[RuntimeSettings, _Mapping]] = ...) -> None: ...

class DiagnoseRequest(_message.Message):
    __slots__ = ["node"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: int
    def __init__(self, node: _Optional[int] = ...) -> None: ...

class DropKeyspaceReply(_message.Message):
    __slots__ = ["keyspace_id"]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    def __init__(self, keyspace_id: _Optional[int] = ...) -> None: ...

class DropKeyspaceRequest(_message.Message):
    __slots__ = ["name"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ErrorCount(_message.Message):
    __slots__ = ["count", "reason"]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    count: int
    reason: str
    def __init__(self, reason: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class ExpiringToken(_message.Message):
    __slots__ = ["expires_at_unix_ms", "hash"]
    EXPIRES_AT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    expires_at_unix_ms: int
    hash: bytes
    def __init__(self, hash: _Optional[bytes] = ..., expires_at_unix_ms: _Optional[int] = ...) -> None: ...

class ExplainKeyReply(_message.Message):
    __slots__ = ["keyspace", "levels", "notes", "preview", "range_id", "replicas", "round_trips"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LEVELS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    PREVIEW_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIPS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    levels: _containers.RepeatedCompositeFieldContainer[LevelPrediction]
    notes: _containers.RepeatedScalarFieldContainer[str]
    preview: bool
    range_id: int
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaPlace]
    round_trips: _containers.RepeatedCompositeFieldContainer[RoundTrip]
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., preview: bool = ..., replicas: _Optional[_Iterable[_Union[ReplicaPlace, _Mapping]]] = ..., levels: _Optional[_Iterable[_Union[LevelPrediction, _Mapping]]] = ..., round_trips: _Optional[_Iterable[_Union[RoundTrip, _Mapping]]] = ..., notes: _Optional[_Iterable[str]] = ...) -> None: ...

class ExplainKeyRequest(_message.Message):
    __slots__ = ["home", "home_survives_region", "key", "keyspace", "learners", "place", "prefer"]
    HOME_FIELD_NUMBER: _ClassVar[int]
    HOME_SURVIVES_REGION_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    home: str
    home_survives_region: bool
    key: bytes
    keyspace: str
    learners: Placement
    place: Placement
    prefer: str
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., place: _Optional[_Union[Placement, _Mapping]] = ..., learners: _Optional[_Union[Placement, _Mapping]] = ..., prefer: _Optional[str] = ..., home: _Optional[str] = ..., home_survives_region: bool = ...) -> None: ...

class ExplainRangeReply(_message.Message):
    __slots__ = ["improvements", "range", "reasons", "replicas"]
    IMPROVEMENTS_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    REASONS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    improvements: _containers.RepeatedScalarFieldContainer[str]
    range: RangeLoad
    reasons: _containers.RepeatedScalarFieldContainer[str]
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaPlace]
    def __init__(self, range: _Optional[_Union[RangeLoad, _Mapping]] = ..., replicas: _Optional[_Iterable[_Union[ReplicaPlace, _Mapping]]] = ..., reasons: _Optional[_Iterable[str]] = ..., improvements: _Optional[_Iterable[str]] = ...) -> None: ...

class ExplainRangeRequest(_message.Message):
    __slots__ = ["range_id"]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    def __init__(self, range_id: _Optional[int] = ...) -> None: ...

class ExportKeyspacesReply(_message.Message):
    __slots__ = ["cut_time", "keyspaces"]
    CUT_TIME_FIELD_NUMBER: _ClassVar[int]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    cut_time: int
    keyspaces: _containers.RepeatedCompositeFieldContainer[ExportedKeyspace]
    def __init__(self, keyspaces: _Optional[_Iterable[_Union[ExportedKeyspace, _Mapping]]] = ..., cut_time: _Optional[int] = ...) -> None: ...

class ExportKeyspacesRequest(_message.Message):
    __slots__ = ["check", "cut"]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    CUT_FIELD_NUMBER: _ClassVar[int]
    check: CreateKeyspaceRequest
    cut: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, check: _Optional[_Union[CreateKeyspaceRequest, _Mapping]] = ..., cut: _Optional[_Iterable[int]] = ...) -> None: ...

class ExportUsersRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ExportedKeyspace(_message.Message):
    __slots__ = ["keyspace_id", "settings"]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    settings: CreateKeyspaceRequest
    def __init__(self, keyspace_id: _Optional[int] = ..., settings: _Optional[_Union[CreateKeyspaceRequest, _Mapping]] = ...) -> None: ...

class FinishUpgradeReply(_message.Message):
    __slots__ = ["feature_level"]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    feature_level: int
    def __init__(self, feature_level: _Optional[int] = ...) -> None: ...

class FinishUpgradeRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ForgetBackupReply(_message.Message):
    __slots__ = ["found"]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    found: bool
    def __init__(self, found: bool = ...) -> None: ...

class ForgetBackupRequest(_message.Message):
    __slots__ = ["place"]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    place: str
    def __init__(self, place: _Optional[str] = ...) -> None: ...

class HistoryReply(_message.Message):
    __slots__ = ["missing", "now_unix_ms", "samples"]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    NOW_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    missing: _containers.RepeatedCompositeFieldContainer[MissingNode]
    now_unix_ms: int
    samples: _containers.RepeatedCompositeFieldContainer[HistorySample]
    def __init__(self, samples: _Optional[_Iterable[_Union[HistorySample, _Mapping]]] = ..., missing: _Optional[_Iterable[_Union[MissingNode, _Mapping]]] = ..., now_unix_ms: _Optional[int] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ["latencies"]
    LATENCIES_FIELD_NUMBER: _ClassVar[int]
    latencies: bool
    def __init__(self, latencies: bool = ...) -> None: ...

class HistorySample(_message.Message):
    __slots__ = ["conflicts", "errors", "from_unix_ms", "latencies", "to_unix_ms"]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    LATENCIES_FIELD_NUMBER: _ClassVar[int]
    TO_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    conflicts: _containers.RepeatedCompositeFieldContainer[ErrorCount]
    errors: _containers.RepeatedCompositeFieldContainer[ErrorCount]
    from_unix_ms: int
    latencies: _containers.RepeatedCompositeFieldContainer[Latencies]
    to_unix_ms: int
    def __init__(self, from_unix_ms: _Optional[int] = ..., to_unix_ms: _Optional[int] = ..., latencies: _Optional[_Iterable[_Union[Latencies, _Mapping]]] = ..., errors: _Optional[_Iterable[_Union[ErrorCount, _Mapping]]] = ..., conflicts: _Optional[_Iterable[_Union[ErrorCount, _Mapping]]] = ...) -> None: ...

class Home(_message.Message):
    __slots__ = ["prefix", "region", "survive"]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    SURVIVE_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    region: str
    survive: Survive
    def __init__(self, prefix: _Optional[bytes] = ..., region: _Optional[str] = ..., survive: _Optional[_Union[Survive, str]] = ...) -> None: ...

class HomeStatus(_message.Message):
    __slots__ = ["home", "ranges", "waits_for"]
    HOME_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    home: Home
    ranges: int
    waits_for: str
    def __init__(self, home: _Optional[_Union[Home, _Mapping]] = ..., ranges: _Optional[int] = ..., waits_for: _Optional[str] = ...) -> None: ...

class HotKey(_message.Message):
    __slots__ = ["key", "keyspace", "range_id", "rate"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    keyspace: str
    range_id: int
    rate: float
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., rate: _Optional[float] = ...) -> None: ...

class ImportUsersReply(_message.Message):
    __slots__ = ["kept"]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    kept: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, kept: _Optional[_Iterable[str]] = ...) -> None: ...

class InitReply(_message.Message):
    __slots__ = ["cluster_id", "created", "nodes"]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    cluster_id: bytes
    created: bool
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    def __init__(self, cluster_id: _Optional[bytes] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., created: bool = ...) -> None: ...

class InitRequest(_message.Message):
    __slots__ = ["timeout_ms"]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    timeout_ms: int
    def __init__(self, timeout_ms: _Optional[int] = ...) -> None: ...

class KeyspaceLoad(_message.Message):
    __slots__ = ["bytes", "keyspace", "served"]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    bytes: int
    keyspace: str
    served: Rates
    def __init__(self, keyspace: _Optional[str] = ..., bytes: _Optional[int] = ..., served: _Optional[_Union[Rates, _Mapping]] = ...) -> None: ...

class KeyspaceStatus(_message.Message):
    __slots__ = ["compress", "default_level", "default_ttl_ms", "follow_readers", "group_separator", "keep_deletes_ms", "keyspace_id", "learners", "log_only", "max_size_bytes", "name", "place", "prefer", "ranges", "size_bytes", "type", "value_len_max"]
    COMPRESS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_READERS_FIELD_NUMBER: _ClassVar[int]
    GROUP_SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    KEEP_DELETES_MS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    LOG_ONLY_FIELD_NUMBER: _ClassVar[int]
    MAX_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_LEN_MAX_FIELD_NUMBER: _ClassVar[int]
    compress: bool
    default_level: _types_pb2.Level
    default_ttl_ms: int
    follow_readers: bool
    group_separator: bytes
    keep_deletes_ms: int
    keyspace_id: int
    learners: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    log_only: bool
    max_size_bytes: int
    name: str
    place: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    prefer: str
    ranges: int
    size_bytes: int
    type: ValueType
    value_len_max: int
    def __init__(self, keyspace_id: _Optional[int] = ..., name: _Optional[str] = ..., type: _Optional[_Union[ValueType, str]] = ..., ranges: _Optional[int] = ..., place: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., log_only: bool = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., value_len_max: _Optional[int] = ..., learners: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., prefer: _Optional[str] = ..., follow_readers: bool = ..., default_ttl_ms: _Optional[int] = ..., group_separator: _Optional[bytes] = ..., keep_deletes_ms: _Optional[int] = ..., compress: bool = ..., max_size_bytes: _Optional[int] = ..., size_bytes: _Optional[int] = ...) -> None: ...

class Latencies(_message.Message):
    __slots__ = ["buckets", "level", "writes"]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    buckets: _containers.RepeatedScalarFieldContainer[int]
    level: _types_pb2.Level
    writes: bool
    def __init__(self, level: _Optional[_Union[_types_pb2.Level, str]] = ..., writes: bool = ..., buckets: _Optional[_Iterable[int]] = ...) -> None: ...

class LevelPrediction(_message.Message):
    __slots__ = ["level", "reads_stopped_by", "regions", "writes_refused", "writes_stopped_by"]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    READS_STOPPED_BY_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    WRITES_REFUSED_FIELD_NUMBER: _ClassVar[int]
    WRITES_STOPPED_BY_FIELD_NUMBER: _ClassVar[int]
    level: _types_pb2.Level
    reads_stopped_by: _containers.RepeatedScalarFieldContainer[str]
    regions: _containers.RepeatedCompositeFieldContainer[RegionPrediction]
    writes_refused: bool
    writes_stopped_by: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, level: _Optional[_Union[_types_pb2.Level, str]] = ..., regions: _Optional[_Iterable[_Union[RegionPrediction, _Mapping]]] = ..., reads_stopped_by: _Optional[_Iterable[str]] = ..., writes_stopped_by: _Optional[_Iterable[str]] = ..., writes_refused: bool = ...) -> None: ...

class LinkStatus(_message.Message):
    __slots__ = ["broken", "description", "high_node", "low_node", "no_detour", "relays", "round_trip_us"]
    BROKEN_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    HIGH_NODE_FIELD_NUMBER: _ClassVar[int]
    LOW_NODE_FIELD_NUMBER: _ClassVar[int]
    NO_DETOUR_FIELD_NUMBER: _ClassVar[int]
    RELAYS_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    broken: bool
    description: str
    high_node: int
    low_node: int
    no_detour: str
    relays: _containers.RepeatedScalarFieldContainer[int]
    round_trip_us: int
    def __init__(self, low_node: _Optional[int] = ..., high_node: _Optional[int] = ..., broken: bool = ..., relays: _Optional[_Iterable[int]] = ..., no_detour: _Optional[str] = ..., round_trip_us: _Optional[int] = ..., description: _Optional[str] = ...) -> None: ...

class ListDeltasReply(_message.Message):
    __slots__ = ["clock", "deltas", "node", "others"]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    DELTAS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    clock: int
    deltas: _containers.RepeatedCompositeFieldContainer[UnfoldedDeltas]
    node: int
    others: _containers.RepeatedCompositeFieldContainer[ListDeltasReply]
    def __init__(self, node: _Optional[int] = ..., deltas: _Optional[_Iterable[_Union[UnfoldedDeltas, _Mapping]]] = ..., others: _Optional[_Iterable[_Union[ListDeltasReply, _Mapping]]] = ..., clock: _Optional[int] = ...) -> None: ...

class ListDeltasRequest(_message.Message):
    __slots__ = ["all_nodes", "keyspace"]
    ALL_NODES_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    all_nodes: bool
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ..., all_nodes: bool = ...) -> None: ...

class ListEventsReply(_message.Message):
    __slots__ = ["events", "missing"]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[ClusterEvent]
    missing: _containers.RepeatedCompositeFieldContainer[MissingNode]
    def __init__(self, events: _Optional[_Iterable[_Union[ClusterEvent, _Mapping]]] = ..., missing: _Optional[_Iterable[_Union[MissingNode, _Mapping]]] = ...) -> None: ...

class ListEventsRequest(_message.Message):
    __slots__ = ["age_max_ms", "kinds", "limit"]
    AGE_MAX_MS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    age_max_ms: int
    kinds: _containers.RepeatedScalarFieldContainer[str]
    limit: int
    def __init__(self, age_max_ms: _Optional[int] = ..., kinds: _Optional[_Iterable[str]] = ..., limit: _Optional[int] = ...) -> None: ...

class ListHomesReply(_message.Message):
    __slots__ = ["homes"]
    HOMES_FIELD_NUMBER: _ClassVar[int]
    homes: _containers.RepeatedCompositeFieldContainer[HomeStatus]
    def __init__(self, homes: _Optional[_Iterable[_Union[HomeStatus, _Mapping]]] = ...) -> None: ...

class ListHomesRequest(_message.Message):
    __slots__ = ["keyspace"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ...) -> None: ...

class ListKeyspacesReply(_message.Message):
    __slots__ = ["keyspaces"]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    keyspaces: _containers.RepeatedCompositeFieldContainer[KeyspaceStatus]
    def __init__(self, keyspaces: _Optional[_Iterable[_Union[KeyspaceStatus, _Mapping]]] = ...) -> None: ...

class ListKeyspacesRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListMovesReply(_message.Message):
    __slots__ = ["moves", "now_unix_ms", "paused"]
    MOVES_FIELD_NUMBER: _ClassVar[int]
    NOW_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    moves: _containers.RepeatedCompositeFieldContainer[MoveStatus]
    now_unix_ms: int
    paused: bool
    def __init__(self, moves: _Optional[_Iterable[_Union[MoveStatus, _Mapping]]] = ..., paused: bool = ..., now_unix_ms: _Optional[int] = ...) -> None: ...

class ListMovesRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListNodesReply(_message.Message):
    __slots__ = ["nodes"]
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ...) -> None: ...

class ListNodesRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListOriginsReply(_message.Message):
    __slots__ = ["node", "origins"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ORIGINS_FIELD_NUMBER: _ClassVar[int]
    node: int
    origins: _containers.RepeatedCompositeFieldContainer[OriginStatus]
    def __init__(self, node: _Optional[int] = ..., origins: _Optional[_Iterable[_Union[OriginStatus, _Mapping]]] = ...) -> None: ...

class ListOriginsRequest(_message.Message):
    __slots__ = ["keyspace"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ...) -> None: ...

class ListRangesReply(_message.Message):
    __slots__ = ["ranges"]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    ranges: _containers.RepeatedCompositeFieldContainer[RangeStatus]
    def __init__(self, ranges: _Optional[_Iterable[_Union[RangeStatus, _Mapping]]] = ...) -> None: ...

class ListRangesRequest(_message.Message):
    __slots__ = ["keyspace"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ...) -> None: ...

class ListTransactionsReply(_message.Message):
    __slots__ = ["has_more", "transactions"]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    has_more: bool
    transactions: _containers.RepeatedCompositeFieldContainer[OpenTransaction]
    def __init__(self, transactions: _Optional[_Iterable[_Union[OpenTransaction, _Mapping]]] = ..., has_more: bool = ...) -> None: ...

class ListTransactionsRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListUsersReply(_message.Message):
    __slots__ = ["roles", "users"]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    roles: _containers.RepeatedCompositeFieldContainer[RoleGrant]
    users: _containers.RepeatedCompositeFieldContainer[User]
    def __init__(self, users: _Optional[_Iterable[_Union[User, _Mapping]]] = ..., roles: _Optional[_Iterable[_Union[RoleGrant, _Mapping]]] = ...) -> None: ...

class ListUsersRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class LoadReply(_message.Message):
    __slots__ = ["keys", "keyspaces", "nodes", "range_count", "ranges", "regions", "round_trips"]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    RANGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIPS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[HotKey]
    keyspaces: _containers.RepeatedCompositeFieldContainer[KeyspaceLoad]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeLoad]
    range_count: int
    ranges: _containers.RepeatedCompositeFieldContainer[RangeLoad]
    regions: _containers.RepeatedCompositeFieldContainer[RegionLoad]
    round_trips: _containers.RepeatedCompositeFieldContainer[RoundTrip]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeLoad, _Mapping]]] = ..., regions: _Optional[_Iterable[_Union[RegionLoad, _Mapping]]] = ..., ranges: _Optional[_Iterable[_Union[RangeLoad, _Mapping]]] = ..., keys: _Optional[_Iterable[_Union[HotKey, _Mapping]]] = ..., range_count: _Optional[int] = ..., round_trips: _Optional[_Iterable[_Union[RoundTrip, _Mapping]]] = ..., keyspaces: _Optional[_Iterable[_Union[KeyspaceLoad, _Mapping]]] = ...) -> None: ...

class LoadRequest(_message.Message):
    __slots__ = ["keyspace", "limit", "range_ids"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    RANGE_IDS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    limit: int
    range_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, keyspace: _Optional[str] = ..., limit: _Optional[int] = ..., range_ids: _Optional[_Iterable[int]] = ...) -> None: ...

class MissingNode(_message.Message):
    __slots__ = ["node", "why"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    node: int
    why: str
    def __init__(self, node: _Optional[int] = ..., why: _Optional[str] = ...) -> None: ...

class MoveReplicaReply(_message.Message):
    __slots__ = ["done", "waits_for"]
    DONE_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    done: bool
    waits_for: str
    def __init__(self, done: bool = ..., waits_for: _Optional[str] = ...) -> None: ...

class MoveReplicaRequest(_message.Message):
    __slots__ = ["from_node", "range_id", "timeout_ms", "to_node"]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    from_node: int
    range_id: int
    timeout_ms: int
    to_node: int
    def __init__(self, range_id: _Optional[int] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class MoveStatus(_message.Message):
    __slots__ = ["began_unix_ms", "bytes", "ended_unix_ms", "from_node", "keyspace", "progress", "range_id", "reason", "state", "to_node"]
    BEGAN_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    began_unix_ms: int
    bytes: int
    ended_unix_ms: int
    from_node: int
    keyspace: str
    progress: str
    range_id: int
    reason: str
    state: MoveState
    to_node: int
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., reason: _Optional[str] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., bytes: _Optional[int] = ..., began_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., state: _Optional[_Union[MoveState, str]] = ..., progress: _Optional[str] = ...) -> None: ...

class NeededNode(_message.Message):
    __slots__ = ["node", "ranges"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    node: int
    ranges: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, node: _Optional[int] = ..., ranges: _Optional[_Iterable[int]] = ...) -> None: ...

class NewNode(_message.Message):
    __slots__ = ["node", "region"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    node: int
    region: str
    def __init__(self, node: _Optional[int] = ..., region: _Optional[str] = ...) -> None: ...

class NodeLoad(_message.Message):
    __slots__ = ["answered", "bytes", "disk_bytes", "disk_free_bytes", "lag_entries", "latencies", "leaders", "node", "region", "replicas", "served", "unfolded_age_ms", "unfolded_writes"]
    ANSWERED_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LATENCIES_FIELD_NUMBER: _ClassVar[int]
    LEADERS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    UNFOLDED_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    UNFOLDED_WRITES_FIELD_NUMBER: _ClassVar[int]
    answered: bool
    bytes: int
    disk_bytes: int
    disk_free_bytes: int
    lag_entries: int
    latencies: _containers.RepeatedCompositeFieldContainer[Latencies]
    leaders: int
    node: int
    region: str
    replicas: int
    served: Rates
    unfolded_age_ms: int
    unfolded_writes: int
    def __init__(self, node: _Optional[int] = ..., region: _Optional[str] = ..., answered: bool = ..., replicas: _Optional[int] = ..., leaders: _Optional[int] = ..., bytes: _Optional[int] = ..., served: _Optional[_Union[Rates, _Mapping]] = ..., lag_entries: _Optional[int] = ..., unfolded_writes: _Optional[int] = ..., unfolded_age_ms: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., disk_free_bytes: _Optional[int] = ..., latencies: _Optional[_Iterable[_Union[Latencies, _Mapping]]] = ...) -> None: ...

class NodeSettings(_message.Message):
    __slots__ = ["node", "settings"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    node: int
    settings: RuntimeSettings
    def __init__(self, node: _Optional[int] = ..., settings: _Optional[_Union[RuntimeSettings, _Mapping]] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ["address", "clock_offset_ms", "live", "node", "region", "replicas", "round_trip_us", "silent_ms", "state", "store_id", "version", "zone"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_OFFSET_MS_FIELD_NUMBER: _ClassVar[int]
    LIVE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    STORE_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    address: str
    clock_offset_ms: int
    live: bool
    node: int
    region: str
    replicas: int
    round_trip_us: int
    silent_ms: int
    state: NodeState
    store_id: bytes
    version: str
    zone: str
    def __init__(self, node: _Optional[int] = ..., address: _Optional[str] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., live: bool = ..., round_trip_us: _Optional[int] = ..., clock_offset_ms: _Optional[int] = ..., store_id: _Optional[bytes] = ..., state: _Optional[_Union[NodeState, str]] = ..., replicas: _Optional[int] = ..., version: _Optional[str] = ..., silent_ms: _Optional[int] = ...) -> None: ...

class OpenTransaction(_message.Message):
    __slots__ = ["age_ms", "committed", "coordinator", "id", "keys", "stopped_folds", "waits_for"]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    STOPPED_FOLDS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    age_ms: int
    committed: bool
    coordinator: int
    id: str
    keys: _containers.RepeatedCompositeFieldContainer[TransactionKey]
    stopped_folds: _containers.RepeatedCompositeFieldContainer[StoppedFold]
    waits_for: _containers.RepeatedCompositeFieldContainer[AwaitedRange]
    def __init__(self, id: _Optional[str] = ..., coordinator: _Optional[int] = ..., age_ms: _Optional[int] = ..., committed: bool = ..., keys: _Optional[_Iterable[_Union[TransactionKey, _Mapping]]] = ..., waits_for: _Optional[_Iterable[_Union[AwaitedRange, _Mapping]]] = ..., stopped_folds: _Optional[_Iterable[_Union[StoppedFold, _Mapping]]] = ...) -> None: ...

class OriginStatus(_message.Message):
    __slots__ = ["applied_index", "folded", "folded_age_ms", "keyspace", "last", "live", "node", "range_id", "state"]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    FOLDED_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    FOLDED_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    LIVE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    applied_index: int
    folded: int
    folded_age_ms: int
    keyspace: str
    last: int
    live: bool
    node: int
    range_id: int
    state: OriginState
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., node: _Optional[int] = ..., state: _Optional[_Union[OriginState, str]] = ..., folded: _Optional[int] = ..., folded_age_ms: _Optional[int] = ..., last: _Optional[int] = ..., applied_index: _Optional[int] = ..., live: bool = ...) -> None: ...

class Placement(_message.Message):
    __slots__ = ["regions"]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    regions: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    def __init__(self, regions: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ...) -> None: ...

class PlanReply(_message.Message):
    __slots__ = ["blocked", "moves", "new_nodes", "takes_ms"]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    MOVES_FIELD_NUMBER: _ClassVar[int]
    NEW_NODES_FIELD_NUMBER: _ClassVar[int]
    TAKES_MS_FIELD_NUMBER: _ClassVar[int]
    blocked: _containers.RepeatedCompositeFieldContainer[BlockedMove]
    moves: _containers.RepeatedCompositeFieldContainer[PlannedMove]
    new_nodes: _containers.RepeatedCompositeFieldContainer[NewNode]
    takes_ms: int
    def __init__(self, moves: _Optional[_Iterable[_Union[PlannedMove, _Mapping]]] = ..., blocked: _Optional[_Iterable[_Union[BlockedMove, _Mapping]]] = ..., new_nodes: _Optional[_Iterable[_Union[NewNode, _Mapping]]] = ..., takes_ms: _Optional[int] = ...) -> None: ...

class PlanRequest(_message.Message):
    __slots__ = ["decommission", "join"]
    DECOMMISSION_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    decommission: _containers.RepeatedScalarFieldContainer[int]
    join: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    def __init__(self, join: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ..., decommission: _Optional[_Iterable[int]] = ...) -> None: ...

class PlannedMove(_message.Message):
    __slots__ = ["bytes", "from_node", "keyspace", "leader", "range_id", "reason", "to_node"]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    bytes: int
    from_node: int
    keyspace: str
    leader: bool
    range_id: int
    reason: str
    to_node: int
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., reason: _Optional[str] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., bytes: _Optional[int] = ..., leader: bool = ...) -> None: ...

class RangeLoad(_message.Message):
    __slots__ = ["bytes", "end", "heat", "keyspace", "lag_entries", "leader", "range_id", "regions", "start"]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    HEAT_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    bytes: int
    end: bytes
    heat: Heat
    keyspace: str
    lag_entries: int
    leader: int
    range_id: int
    regions: _containers.RepeatedCompositeFieldContainer[RegionLoad]
    start: bytes
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., leader: _Optional[int] = ..., bytes: _Optional[int] = ..., regions: _Optional[_Iterable[_Union[RegionLoad, _Mapping]]] = ..., heat: _Optional[_Union[Heat, str]] = ..., lag_entries: _Optional[int] = ...) -> None: ...

class RangeStatus(_message.Message):
    __slots__ = ["applied_index", "end", "epoch", "keyspace", "leader", "range_id", "replicas", "start", "term"]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    applied_index: int
    end: bytes
    epoch: int
    keyspace: str
    leader: int
    range_id: int
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaStatus]
    start: bytes
    term: int
    def __init__(self, range_id: _Optional[int] = ..., epoch: _Optional[int] = ..., keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., replicas: _Optional[_Iterable[_Union[ReplicaStatus, _Mapping]]] = ..., leader: _Optional[int] = ..., term: _Optional[int] = ..., applied_index: _Optional[int] = ...) -> None: ...

class Rates(_message.Message):
    __slots__ = ["local_reads", "local_writes", "log_writes", "strict_reads"]
    LOCAL_READS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_WRITES_FIELD_NUMBER: _ClassVar[int]
    LOG_WRITES_FIELD_NUMBER: _ClassVar[int]
    STRICT_READS_FIELD_NUMBER: _ClassVar[int]
    local_reads: float
    local_writes: float
    log_writes: float
    strict_reads: float
    def __init__(self, log_writes: _Optional[float] = ..., strict_reads: _Optional[float] = ..., local_writes: _Optional[float] = ..., local_reads: _Optional[float] = ...) -> None: ...

class RecordBackupReply(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class RecordBackupRequest(_message.Message):
    __slots__ = ["every_ms", "keyspace_ids", "moment", "place"]
    EVERY_MS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_IDS_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    every_ms: int
    keyspace_ids: _containers.RepeatedScalarFieldContainer[int]
    moment: int
    place: str
    def __init__(self, place: _Optional[str] = ..., keyspace_ids: _Optional[_Iterable[int]] = ..., moment: _Optional[int] = ..., every_ms: _Optional[int] = ...) -> None: ...

class RegionLoad(_message.Message):
    __slots__ = ["region", "sent"]
    REGION_FIELD_NUMBER: _ClassVar[int]
    SENT_FIELD_NUMBER: _ClassVar[int]
    region: str
    sent: Rates
    def __init__(self, region: _Optional[str] = ..., sent: _Optional[_Union[Rates, _Mapping]] = ...) -> None: ...

class RegionPrediction(_message.Message):
    __slots__ = ["limit_us", "read_us", "reads_when_cut_off", "region", "write_us", "writes_when_cut_off"]
    LIMIT_US_FIELD_NUMBER: _ClassVar[int]
    READS_WHEN_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    READ_US_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    WRITES_WHEN_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    WRITE_US_FIELD_NUMBER: _ClassVar[int]
    limit_us: int
    read_us: int
    reads_when_cut_off: bool
    region: str
    write_us: int
    writes_when_cut_off: bool
    def __init__(self, region: _Optional[str] = ..., read_us: _Optional[int] = ..., write_us: _Optional[int] = ..., limit_us: _Optional[int] = ..., reads_when_cut_off: bool = ..., writes_when_cut_off: bool = ...) -> None: ...

class RegionReplicas(_message.Message):
    __slots__ = ["region", "replicas"]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    region: str
    replicas: int
    def __init__(self, region: _Optional[str] = ..., replicas: _Optional[int] = ...) -> None: ...

class ReplicaAudit(_message.Message):
    __slots__ = ["checksum", "differs", "generation", "keys", "node", "region", "role", "rows", "why"]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    DIFFERS_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    checksum: int
    differs: bool
    generation: int
    keys: int
    node: int
    region: str
    role: _types_pb2.Role
    rows: int
    why: str
    def __init__(self, node: _Optional[int] = ..., generation: _Optional[int] = ..., region: _Optional[str] = ..., role: _Optional[_Union[_types_pb2.Role, str]] = ..., differs: bool = ..., checksum: _Optional[int] = ..., rows: _Optional[int] = ..., keys: _Optional[int] = ..., why: _Optional[str] = ...) -> None: ...

class ReplicaPlace(_message.Message):
    __slots__ = ["learner", "node", "region", "zone"]
    LEARNER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    learner: bool
    node: int
    region: str
    zone: str
    def __init__(self, node: _Optional[int] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., learner: bool = ...) -> None: ...

class ReplicaStatus(_message.Message):
    __slots__ = ["generation", "learner", "node"]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    LEARNER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    generation: int
    learner: bool
    node: int
    def __init__(self, node: _Optional[int] = ..., generation: _Optional[int] = ..., learner: bool = ...) -> None: ...

class RoleGrant(_message.Message):
    __slots__ = ["keyspace", "max_level", "name", "prefix", "rights"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    MAX_LEVEL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RIGHTS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    max_level: _types_pb2.Level
    name: str
    prefix: bytes
    rights: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., rights: _Optional[_Iterable[str]] = ..., keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ..., max_level: _Optional[_Union[_types_pb2.Level, str]] = ...) -> None: ...

class RoundTrip(_message.Message):
    __slots__ = ["from_region", "round_trip_us", "to_region"]
    FROM_REGION_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    TO_REGION_FIELD_NUMBER: _ClassVar[int]
    from_region: str
    round_trip_us: int
    to_region: str
    def __init__(self, from_region: _Optional[str] = ..., to_region: _Optional[str] = ..., round_trip_us: _Optional[int] = ...) -> None: ...

class RuntimeSettings(_message.Message):
    __slots__ = ["background_bytes_per_second", "log_level", "replace_after_ms", "slow_request_ms", "snapshot_bytes_per_second"]
    BACKGROUND_BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    LOG_LEVEL_FIELD_NUMBER: _ClassVar[int]
    REPLACE_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    SLOW_REQUEST_MS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    background_bytes_per_second: int
    log_level: str
    replace_after_ms: int
    slow_request_ms: int
    snapshot_bytes_per_second: int
    def __init__(self, log_level: _Optional[str] = ..., slow_request_ms: _Optional[int] = ..., snapshot_bytes_per_second: _Optional[int] = ..., background_bytes_per_second: _Optional[int] = ..., replace_after_ms: _Optional[int] = ...) -> None: ...

class SetHomeReply(_message.Message):
    __slots__ = ["changed"]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    def __init__(self, changed: bool = ...) -> None: ...

class SetHomeRequest(_message.Message):
    __slots__ = ["home", "keyspace", "remove"]
    HOME_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    home: Home
    keyspace: str
    remove: bool
    def __init__(self, keyspace: _Optional[str] = ..., home: _Optional[_Union[Home, _Mapping]] = ..., remove: bool = ...) -> None: ...

class SetNodeReply(_message.Message):
    __slots__ = ["node"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: NodeStatus
    def __init__(self, node: _Optional[_Union[NodeStatus, _Mapping]] = ...) -> None: ...

class SetNodeRequest(_message.Message):
    __slots__ = ["node", "wanted"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    node: int
    wanted: NodeState
    def __init__(self, node: _Optional[int] = ..., wanted: _Optional[_Union[NodeState, str]] = ...) -> None: ...

class SetOriginReply(_message.Message):
    __slots__ = ["origin"]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    origin: OriginStatus
    def __init__(self, origin: _Optional[_Union[OriginStatus, _Mapping]] = ...) -> None: ...

class SetOriginRequest(_message.Message):
    __slots__ = ["node", "range_id", "timeout_ms", "wanted"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    node: int
    range_id: int
    timeout_ms: int
    wanted: OriginState
    def __init__(self, range_id: _Optional[int] = ..., node: _Optional[int] = ..., wanted: _Optional[_Union[OriginState, str]] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class SetRebalancerReply(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class SetRebalancerRequest(_message.Message):
    __slots__ = ["paused"]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    paused: bool
    def __init__(self, paused: bool = ...) -> None: ...

class SetRoleReply(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class SetRoleRequest(_message.Message):
    __slots__ = ["remove", "replace", "role"]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    remove: bool
    replace: bool
    role: RoleGrant
    def __init__(self, role: _Optional[_Union[RoleGrant, _Mapping]] = ..., remove: bool = ..., replace: bool = ...) -> None: ...

class SetUserReply(_message.Message):
    __slots__ = ["token", "unconfirmed_nodes", "user"]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_NODES_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    token: str
    unconfirmed_nodes: _containers.RepeatedScalarFieldContainer[int]
    user: User
    def __init__(self, user: _Optional[_Union[User, _Mapping]] = ..., token: _Optional[str] = ..., unconfirmed_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class SetUserRequest(_message.Message):
    __slots__ = ["bytes", "cert_subject", "change", "name", "new_token", "new_token_ttl_ms", "operations", "password", "revoke_tokens", "roles"]
    class Change(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = []
    BYTES_FIELD_NUMBER: _ClassVar[int]
    CERT_SUBJECT_FIELD_NUMBER: _ClassVar[int]
    CHANGE_ALTER: SetUserRequest.Change
    CHANGE_CREATE: SetUserRequest.Change
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    CHANGE_GRANT: SetUserRequest.Change
    CHANGE_REMOVE: SetUserRequest.Change
    CHANGE_REVOKE: SetUserRequest.Change
    CHANGE_UNSPECIFIED: SetUserRequest.Change
    NAME_FIELD_NUMBER: _ClassVar[int]
    NEW_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NEW_TOKEN_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_FIELD_NUMBER: _ClassVar[int]
    REVOKE_TOKENS_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    bytes: _types_pb2.Rate
    cert_subject: str
    change: SetUserRequest.Change
    name: str
    new_token: bool
    new_token_ttl_ms: int
    operations: _types_pb2.Rate
    password: str
    revoke_tokens: _containers.RepeatedScalarFieldContainer[str]
    roles: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., change: _Optional[_Union[SetUserRequest.Change, str]] = ..., roles: _Optional[_Iterable[str]] = ..., password: _Optional[str] = ..., new_token: bool = ..., revoke_tokens: _Optional[_Iterable[str]] = ..., cert_subject: _Optional[str] = ..., operations: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., bytes: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., new_token_ttl_ms: _Optional[int] = ...) -> None: ...

class Shedding(_message.Message):
    __slots__ = ["cause", "delayed", "description", "node", "requests"]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    cause: str
    delayed: int
    description: str
    node: int
    requests: int
    def __init__(self, node: _Optional[int] = ..., cause: _Optional[str] = ..., description: _Optional[str] = ..., requests: _Optional[int] = ..., delayed: _Optional[int] = ...) -> None: ...

class SnapshotStatus(_message.Message):
    __slots__ = ["bytes", "elapsed_ms", "from_node", "idle_ms", "last_error", "percent", "range_id", "state", "to_node"]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    ELAPSED_MS_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    PERCENT_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    bytes: int
    elapsed_ms: int
    from_node: int
    idle_ms: int
    last_error: str
    percent: int
    range_id: int
    state: str
    to_node: int
    def __init__(self, range_id: _Optional[int] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., state: _Optional[str] = ..., bytes: _Optional[int] = ..., percent: _Optional[int] = ..., elapsed_ms: _Optional[int] = ..., idle_ms: _Optional[int] = ..., last_error: _Optional[str] = ...) -> None: ...

class SplitRangeReply(_message.Message):
    __slots__ = ["created", "left_range_id", "right_range_id"]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    LEFT_RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    RIGHT_RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    created: bool
    left_range_id: int
    right_range_id: int
    def __init__(self, left_range_id: _Optional[int] = ..., right_range_id: _Optional[int] = ..., created: bool = ...) -> None: ...

class SplitRangeRequest(_message.Message):
    __slots__ = ["key", "keyspace"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    keyspace: str
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ["backups", "clock", "cluster_id", "cluster_incarnation", "consumers", "free_bytes", "health", "leaders", "node", "nodes", "not_serving", "physical_unix_ms", "quarantine", "read_mode", "region", "replicas", "snapshots_installed", "snapshots_sent", "store_id", "store_starts", "uptime_ms", "version", "warnings", "writes_refused", "zone"]
    BACKUPS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    LEADERS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NOT_SERVING_FIELD_NUMBER: _ClassVar[int]
    PHYSICAL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    QUARANTINE_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_INSTALLED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_SENT_FIELD_NUMBER: _ClassVar[int]
    STORE_ID_FIELD_NUMBER: _ClassVar[int]
    STORE_STARTS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    WRITES_REFUSED_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    backups: _containers.RepeatedCompositeFieldContainer[BackupStatus]
    clock: int
    cluster_id: bytes
    cluster_incarnation: int
    consumers: _containers.RepeatedCompositeFieldContainer[ConsumerLag]
    free_bytes: int
    health: ClusterHealth
    leaders: int
    node: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    not_serving: str
    physical_unix_ms: int
    quarantine: str
    read_mode: str
    region: str
    replicas: int
    snapshots_installed: int
    snapshots_sent: int
    store_id: bytes
    store_starts: int
    uptime_ms: int
    version: str
    warnings: _containers.RepeatedScalarFieldContainer[str]
    writes_refused: bool
    zone: str
    def __init__(self, cluster_id: _Optional[bytes] = ..., cluster_incarnation: _Optional[int] = ..., node: _Optional[int] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., version: _Optional[str] = ..., store_id: _Optional[bytes] = ..., store_starts: _Optional[int] = ..., replicas: _Optional[int] = ..., leaders: _Optional[int] = ..., free_bytes: _Optional[int] = ..., writes_refused: bool = ..., quarantine: _Optional[str] = ..., clock: _Optional[int] = ..., physical_unix_ms: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., uptime_ms: _Optional[int] = ..., read_mode: _Optional[str] = ..., snapshots_sent: _Optional[int] = ..., snapshots_installed: _Optional[int] = ..., not_serving: _Optional[str] = ..., health: _Optional[_Union[ClusterHealth, _Mapping]] = ..., warnings: _Optional[_Iterable[str]] = ..., backups: _Optional[_Iterable[_Union[BackupStatus, _Mapping]]] = ..., consumers: _Optional[_Iterable[_Union[ConsumerLag, _Mapping]]] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class StoppedFold(_message.Message):
    __slots__ = ["origin", "range_id"]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    origin: int
    range_id: int
    def __init__(self, range_id: _Optional[int] = ..., origin: _Optional[int] = ...) -> None: ...

class SurveyStoreReply(_message.Message):
    __slots__ = ["survey"]
    SURVEY_FIELD_NUMBER: _ClassVar[int]
    survey: bytes
    def __init__(self, survey: _Optional[bytes] = ...) -> None: ...

class SurveyStoreRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class TokenExpiry(_message.Message):
    __slots__ = ["at_unix_ms", "id"]
    AT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    at_unix_ms: int
    id: str
    def __init__(self, id: _Optional[str] = ..., at_unix_ms: _Optional[int] = ...) -> None: ...

class TransactionKey(_message.Message):
    __slots__ = ["key", "keyspace", "locked", "range_id", "starts_span"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    LOCKED_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    STARTS_SPAN_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    keyspace: str
    locked: bool
    range_id: int
    starts_span: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., range_id: _Optional[int] = ..., locked: bool = ..., starts_span: bool = ...) -> None: ...

class TransferLeaderReply(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class TransferLeaderRequest(_message.Message):
    __slots__ = ["range_id", "to_node"]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    to_node: int
    def __init__(self, range_id: _Optional[int] = ..., to_node: _Optional[int] = ...) -> None: ...

class UnfoldedDeltas(_message.Message):
    __slots__ = ["bytes", "count", "folded", "held_back", "held_back_by", "keyspace", "oldest_ms", "origin", "range_id", "transaction"]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    FOLDED_FIELD_NUMBER: _ClassVar[int]
    HELD_BACK_BY_FIELD_NUMBER: _ClassVar[int]
    HELD_BACK_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    OLDEST_MS_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    bytes: int
    count: int
    folded: int
    held_back: HeldBack
    held_back_by: _containers.RepeatedScalarFieldContainer[int]
    keyspace: str
    oldest_ms: int
    origin: int
    range_id: int
    transaction: str
    def __init__(self, range_id: _Optional[int] = ..., keyspace: _Optional[str] = ..., origin: _Optional[int] = ..., count: _Optional[int] = ..., bytes: _Optional[int] = ..., oldest_ms: _Optional[int] = ..., folded: _Optional[int] = ..., held_back: _Optional[_Union[HeldBack, str]] = ..., held_back_by: _Optional[_Iterable[int]] = ..., transaction: _Optional[str] = ...) -> None: ...

class User(_message.Message):
    __slots__ = ["bytes", "cert_subject", "has_password", "name", "operations", "roles", "token_expiries", "token_ids"]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    CERT_SUBJECT_FIELD_NUMBER: _ClassVar[int]
    HAS_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_EXPIRIES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_IDS_FIELD_NUMBER: _ClassVar[int]
    bytes: _types_pb2.Rate
    cert_subject: str
    has_password: bool
    name: str
    operations: _types_pb2.Rate
    roles: _containers.RepeatedScalarFieldContainer[str]
    token_expiries: _containers.RepeatedCompositeFieldContainer[TokenExpiry]
    token_ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., has_password: bool = ..., token_ids: _Optional[_Iterable[str]] = ..., cert_subject: _Optional[str] = ..., operations: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., bytes: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., token_expiries: _Optional[_Iterable[_Union[TokenExpiry, _Mapping]]] = ...) -> None: ...

class NodeState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class HeldBack(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class OriginState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class ValueType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class MoveState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Heat(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Survive(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class AuditVerdict(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
