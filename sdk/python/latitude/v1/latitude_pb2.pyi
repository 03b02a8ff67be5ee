from latitude.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor
EVENT_KIND_DELETE: EventKind
EVENT_KIND_EXPIRE: EventKind
EVENT_KIND_PUT: EventKind
EVENT_KIND_RESET: EventKind
EVENT_KIND_UNSPECIFIED: EventKind

class Aggregate(_message.Message):
    __slots__ = ["count", "max", "min", "sum", "top"]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    TOP_FIELD_NUMBER: _ClassVar[int]
    count: int
    max: Number
    min: Number
    sum: Number
    top: _containers.RepeatedCompositeFieldContainer[Ranked]
    def __init__(self, count: _Optional[int] = ..., sum: _Optional[_Union[Number, _Mapping]] = ..., min: _Optional[_Union[Number, _Mapping]] = ..., max: _Optional[_Union[Number, _Mapping]] = ..., top: _Optional[_Iterable[_Union[Ranked, _Mapping]]] = ...) -> None: ...

class BatchReply(_message.Message):
    __slots__ = ["replies"]
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    replies: _containers.RepeatedCompositeFieldContainer[Reply]
    def __init__(self, replies: _Optional[_Iterable[_Union[Reply, _Mapping]]] = ...) -> None: ...

class BatchRequest(_message.Message):
    __slots__ = ["commands"]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    def __init__(self, commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ...) -> None: ...

class Command(_message.Message):
    __slots__ = ["accept", "ack_replicas", "checks_reads", "commit", "compare_and_set", "contended_call", "counter_add", "counter_reset", "delete", "deleted_prefix_len", "edit", "flag_disable", "flag_enable", "get", "get_many", "get_part", "id", "id_replaceable", "join", "keyspace", "keyspace_id", "level", "lock", "map_put", "map_remove", "max_staleness_ms", "moment", "no_forward", "persist", "put", "query", "range_epoch", "range_id", "receipt", "region", "relay", "renew_lock", "report_stages", "request_id", "scan", "session_slot", "set_add", "set_remove", "slot_reset", "tag", "timeout_ms", "token", "touch", "traceparent", "transact", "ttl_ms", "unlock"]
    ACCEPT_FIELD_NUMBER: _ClassVar[int]
    ACK_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    CHECKS_READS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    COMPARE_AND_SET_FIELD_NUMBER: _ClassVar[int]
    CONTENDED_CALL_FIELD_NUMBER: _ClassVar[int]
    COUNTER_ADD_FIELD_NUMBER: _ClassVar[int]
    COUNTER_RESET_FIELD_NUMBER: _ClassVar[int]
    DELETED_PREFIX_LEN_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    EDIT_FIELD_NUMBER: _ClassVar[int]
    FLAG_DISABLE_FIELD_NUMBER: _ClassVar[int]
    FLAG_ENABLE_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    GET_MANY_FIELD_NUMBER: _ClassVar[int]
    GET_PART_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ID_REPLACEABLE_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    MAP_PUT_FIELD_NUMBER: _ClassVar[int]
    MAP_REMOVE_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    NO_FORWARD_FIELD_NUMBER: _ClassVar[int]
    PERSIST_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    RANGE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    RENEW_LOCK_FIELD_NUMBER: _ClassVar[int]
    REPORT_STAGES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    SESSION_SLOT_FIELD_NUMBER: _ClassVar[int]
    SET_ADD_FIELD_NUMBER: _ClassVar[int]
    SET_REMOVE_FIELD_NUMBER: _ClassVar[int]
    SLOT_RESET_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TOUCH_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    TRANSACT_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    UNLOCK_FIELD_NUMBER: _ClassVar[int]
    accept: _containers.RepeatedScalarFieldContainer[_types_pb2.Level]
    ack_replicas: int
    checks_reads: bool
    commit: Commit
    compare_and_set: CompareAndSet
    contended_call: int
    counter_add: CounterAdd
    counter_reset: CounterReset
    delete: Delete
    deleted_prefix_len: int
    edit: Edit
    flag_disable: FlagDisable
    flag_enable: FlagEnable
    get: Get
    get_many: GetMany
    get_part: GetPart
    id: _types_pb2.OperationId
    id_replaceable: bool
    join: Join
    keyspace: str
    keyspace_id: int
    level: _types_pb2.Level
    lock: Lock
    map_put: MapPut
    map_remove: MapRemove
    max_staleness_ms: int
    moment: bytes
    no_forward: bool
    persist: Persist
    put: Put
    query: Query
    range_epoch: int
    range_id: int
    receipt: _types_pb2.ReceiptDetail
    region: str
    relay: bool
    renew_lock: RenewLock
    report_stages: bool
    request_id: str
    scan: Scan
    session_slot: int
    set_add: SetAdd
    set_remove: SetRemove
    slot_reset: bool
    tag: int
    timeout_ms: int
    token: bytes
    touch: Touch
    traceparent: str
    transact: Transact
    ttl_ms: int
    unlock: Unlock
    def __init__(self, tag: _Optional[int] = ..., keyspace: _Optional[str] = ..., keyspace_id: _Optional[int] = ..., range_id: _Optional[int] = ..., range_epoch: _Optional[int] = ..., level: _Optional[_Union[_types_pb2.Level, str]] = ..., accept: _Optional[_Iterable[_Union[_types_pb2.Level, str]]] = ..., id: _Optional[_Union[_types_pb2.OperationId, _Mapping]] = ..., token: _Optional[bytes] = ..., timeout_ms: _Optional[int] = ..., receipt: _Optional[_Union[_types_pb2.ReceiptDetail, str]] = ..., max_staleness_ms: _Optional[int] = ..., request_id: _Optional[str] = ..., no_forward: bool = ..., ack_replicas: _Optional[int] = ..., region: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., session_slot: _Optional[int] = ..., slot_reset: bool = ..., relay: bool = ..., checks_reads: bool = ..., contended_call: _Optional[int] = ..., traceparent: _Optional[str] = ..., moment: _Optional[bytes] = ..., report_stages: bool = ..., id_replaceable: bool = ..., deleted_prefix_len: _Optional[int] = ..., get: _Optional[_Union[Get, _Mapping]] = ..., put: _Optional[_Union[Put, _Mapping]] = ..., delete: _Optional[_Union[Delete, _Mapping]] = ..., compare_and_set: _Optional[_Union[CompareAndSet, _Mapping]] = ..., scan: _Optional[_Union[Scan, _Mapping]] = ..., counter_add: _Optional[_Union[CounterAdd, _Mapping]] = ..., counter_reset: _Optional[_Union[CounterReset, _Mapping]] = ..., set_add: _Optional[_Union[SetAdd, _Mapping]] = ..., set_remove: _Optional[_Union[SetRemove, _Mapping]] = ..., map_put: _Optional[_Union[MapPut, _Mapping]] = ..., map_remove: _Optional[_Union[MapRemove, _Mapping]] = ..., flag_enable: _Optional[_Union[FlagEnable, _Mapping]] = ..., flag_disable: _Optional[_Union[FlagDisable, _Mapping]] = ..., get_many: _Optional[_Union[GetMany, _Mapping]] = ..., transact: _Optional[_Union[Transact, _Mapping]] = ..., lock: _Optional[_Union[Lock, _Mapping]] = ..., renew_lock: _Optional[_Union[RenewLock, _Mapping]] = ..., unlock: _Optional[_Union[Unlock, _Mapping]] = ..., join: _Optional[_Union[Join, _Mapping]] = ..., query: _Optional[_Union[Query, _Mapping]] = ..., touch: _Optional[_Union[Touch, _Mapping]] = ..., persist: _Optional[_Union[Persist, _Mapping]] = ..., edit: _Optional[_Union[Edit, _Mapping]] = ..., get_part: _Optional[_Union[GetPart, _Mapping]] = ..., commit: _Optional[_Union[Commit, _Mapping]] = ...) -> None: ...

class CommandFrame(_message.Message):
    __slots__ = ["commands", "report_progress"]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    REPORT_PROGRESS_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    report_progress: bool
    def __init__(self, commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ..., report_progress: bool = ...) -> None: ...

class Commit(_message.Message):
    __slots__ = ["conditions", "writes"]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    conditions: _containers.RepeatedCompositeFieldContainer[CommitCondition]
    writes: _containers.RepeatedCompositeFieldContainer[CommitWrite]
    def __init__(self, conditions: _Optional[_Iterable[_Union[CommitCondition, _Mapping]]] = ..., writes: _Optional[_Iterable[_Union[CommitWrite, _Mapping]]] = ...) -> None: ...

class CommitCondition(_message.Message):
    __slots__ = ["condition", "keyspace", "keyspace_id"]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    condition: Condition
    keyspace: str
    keyspace_id: int
    def __init__(self, keyspace: _Optional[str] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., keyspace_id: _Optional[int] = ...) -> None: ...

class CommitResult(_message.Message):
    __slots__ = ["applied", "failed_bound", "failed_condition", "version"]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    FAILED_BOUND_FIELD_NUMBER: _ClassVar[int]
    FAILED_CONDITION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    failed_bound: int
    failed_condition: int
    version: _types_pb2.Version
    def __init__(self, applied: bool = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., failed_condition: _Optional[int] = ..., failed_bound: _Optional[int] = ...) -> None: ...

class CommitWrite(_message.Message):
    __slots__ = ["keyspace", "keyspace_id", "write"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    keyspace_id: int
    write: TransactWrite
    def __init__(self, keyspace: _Optional[str] = ..., write: _Optional[_Union[TransactWrite, _Mapping]] = ..., keyspace_id: _Optional[int] = ...) -> None: ...

class CompareAndSet(_message.Message):
    __slots__ = ["absent", "key", "new_value", "value", "version"]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NEW_VALUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    absent: bool
    key: bytes
    new_value: bytes
    value: bytes
    version: _types_pb2.Version
    def __init__(self, key: _Optional[bytes] = ..., absent: bool = ..., value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., new_value: _Optional[bytes] = ...) -> None: ...

class CompareAndSetResult(_message.Message):
    __slots__ = ["applied", "version"]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    version: _types_pb2.Version
    def __init__(self, applied: bool = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ["changed", "exists", "key", "span", "value", "version"]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SPAN_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    changed: int
    exists: bool
    key: bytes
    span: SpanMark
    value: bytes
    version: _types_pb2.Version
    def __init__(self, key: _Optional[bytes] = ..., exists: bool = ..., value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., changed: _Optional[int] = ..., span: _Optional[_Union[SpanMark, _Mapping]] = ...) -> None: ...

class CounterAdd(_message.Message):
    __slots__ = ["amount", "key", "least", "most"]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    LEAST_FIELD_NUMBER: _ClassVar[int]
    MOST_FIELD_NUMBER: _ClassVar[int]
    amount: int
    key: bytes
    least: int
    most: int
    def __init__(self, key: _Optional[bytes] = ..., amount: _Optional[int] = ..., least: _Optional[int] = ..., most: _Optional[int] = ...) -> None: ...

class CounterAddResult(_message.Message):
    __slots__ = ["applied", "sum", "version"]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    sum: int
    version: _types_pb2.Version
    def __init__(self, applied: bool = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., sum: _Optional[int] = ...) -> None: ...

class CounterReset(_message.Message):
    __slots__ = ["key"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class Delete(_message.Message):
    __slots__ = ["context", "key"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    context: bytes
    key: bytes
    def __init__(self, key: _Optional[bytes] = ..., context: _Optional[bytes] = ...) -> None: ...

class Edit(_message.Message):
    __slots__ = ["add", "key", "load", "load_appends", "map_only", "put", "remove", "report", "set_only"]
    ADD_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    LOAD_APPENDS_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    MAP_ONLY_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    SET_ONLY_FIELD_NUMBER: _ClassVar[int]
    add: _containers.RepeatedScalarFieldContainer[bytes]
    key: bytes
    load: bytes
    load_appends: bool
    map_only: bool
    put: _containers.RepeatedCompositeFieldContainer[Field]
    remove: _containers.RepeatedScalarFieldContainer[bytes]
    report: bool
    set_only: bool
    def __init__(self, key: _Optional[bytes] = ..., add: _Optional[_Iterable[bytes]] = ..., put: _Optional[_Iterable[_Union[Field, _Mapping]]] = ..., remove: _Optional[_Iterable[bytes]] = ..., report: bool = ..., set_only: bool = ..., map_only: bool = ..., load: _Optional[bytes] = ..., load_appends: bool = ...) -> None: ...

class EditResult(_message.Message):
    __slots__ = ["existed", "version"]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    existed: _containers.RepeatedScalarFieldContainer[bool]
    version: _types_pb2.Version
    def __init__(self, version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., existed: _Optional[_Iterable[bool]] = ...) -> None: ...

class Elements(_message.Message):
    __slots__ = ["elements"]
    ELEMENTS_FIELD_NUMBER: _ClassVar[int]
    elements: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, elements: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ["changed", "end", "expiry", "key", "kind", "merged", "typed", "value", "version"]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    MERGED_FIELD_NUMBER: _ClassVar[int]
    TYPED_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    changed: int
    end: bytes
    expiry: Expiry
    key: bytes
    kind: EventKind
    merged: bool
    typed: TypedValue
    value: bytes
    version: _types_pb2.Version
    def __init__(self, kind: _Optional[_Union[EventKind, str]] = ..., key: _Optional[bytes] = ..., end: _Optional[bytes] = ..., value: _Optional[bytes] = ..., typed: _Optional[_Union[TypedValue, _Mapping]] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ..., changed: _Optional[int] = ..., merged: bool = ...) -> None: ...

class Expiry(_message.Message):
    __slots__ = ["at_unix_ms", "remaining_ms"]
    AT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    at_unix_ms: int
    remaining_ms: int
    def __init__(self, at_unix_ms: _Optional[int] = ..., remaining_ms: _Optional[int] = ...) -> None: ...

class Field(_message.Message):
    __slots__ = ["field", "value"]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    field: bytes
    value: bytes
    def __init__(self, field: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class Fields(_message.Message):
    __slots__ = ["fields"]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.RepeatedCompositeFieldContainer[Field]
    def __init__(self, fields: _Optional[_Iterable[_Union[Field, _Mapping]]] = ...) -> None: ...

class FlagDisable(_message.Message):
    __slots__ = ["key"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class FlagEnable(_message.Message):
    __slots__ = ["key"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class Get(_message.Message):
    __slots__ = ["key"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class GetMany(_message.Message):
    __slots__ = ["keys"]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ...) -> None: ...

class GetManyResult(_message.Message):
    __slots__ = ["results"]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[GetResult]
    def __init__(self, results: _Optional[_Iterable[_Union[GetResult, _Mapping]]] = ...) -> None: ...

class GetPart(_message.Message):
    __slots__ = ["key", "names"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    names: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, key: _Optional[bytes] = ..., names: _Optional[_Iterable[bytes]] = ...) -> None: ...

class GetPartResult(_message.Message):
    __slots__ = ["expiry", "found", "size", "version"]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    expiry: Expiry
    found: TypedValue
    size: int
    version: _types_pb2.Version
    def __init__(self, found: _Optional[_Union[TypedValue, _Mapping]] = ..., size: _Optional[int] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ...) -> None: ...

class GetResult(_message.Message):
    __slots__ = ["changed", "expiry", "typed", "value", "version"]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    TYPED_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    changed: int
    expiry: Expiry
    typed: TypedValue
    value: bytes
    version: _types_pb2.Version
    def __init__(self, value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., typed: _Optional[_Union[TypedValue, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ..., changed: _Optional[int] = ...) -> None: ...

class HelloReply(_message.Message):
    __slots__ = ["clock", "cluster_id", "cluster_incarnation", "feature_level", "node", "not_serving", "region", "session_slots", "version", "zone"]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NOT_SERVING_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    SESSION_SLOTS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    clock: int
    cluster_id: bytes
    cluster_incarnation: int
    feature_level: int
    node: int
    not_serving: str
    region: str
    session_slots: int
    version: str
    zone: str
    def __init__(self, cluster_id: _Optional[bytes] = ..., cluster_incarnation: _Optional[int] = ..., node: _Optional[int] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., clock: _Optional[int] = ..., version: _Optional[str] = ..., not_serving: _Optional[str] = ..., feature_level: _Optional[int] = ..., session_slots: _Optional[int] = ...) -> None: ...

class HelloRequest(_message.Message):
    __slots__ = ["region"]
    REGION_FIELD_NUMBER: _ClassVar[int]
    region: str
    def __init__(self, region: _Optional[str] = ...) -> None: ...

class Join(_message.Message):
    __slots__ = ["tokens"]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    tokens: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, tokens: _Optional[_Iterable[bytes]] = ...) -> None: ...

class JoinResult(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class LocateReply(_message.Message):
    __slots__ = ["default_level", "keyspace_id", "nodes", "ranges", "version"]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    default_level: _types_pb2.Level
    keyspace_id: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeLocation]
    ranges: _containers.RepeatedCompositeFieldContainer[RangeLocation]
    version: int
    def __init__(self, keyspace_id: _Optional[int] = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., ranges: _Optional[_Iterable[_Union[RangeLocation, _Mapping]]] = ..., nodes: _Optional[_Iterable[_Union[NodeLocation, _Mapping]]] = ..., version: _Optional[int] = ...) -> None: ...

class LocateRequest(_message.Message):
    __slots__ = ["end", "keyspace", "limit", "region", "start"]
    END_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    end: bytes
    keyspace: str
    limit: int
    region: str
    start: bytes
    def __init__(self, keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., region: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class Lock(_message.Message):
    __slots__ = ["key", "ttl_ms", "value"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    ttl_ms: int
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class LockResult(_message.Message):
    __slots__ = ["applied", "fence", "valid_ms"]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    VALID_MS_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    fence: int
    valid_ms: int
    def __init__(self, applied: bool = ..., fence: _Optional[int] = ..., valid_ms: _Optional[int] = ...) -> None: ...

class MapPut(_message.Message):
    __slots__ = ["field", "key", "value"]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    field: bytes
    key: bytes
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., field: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class MapRemove(_message.Message):
    __slots__ = ["field", "key"]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    field: bytes
    key: bytes
    def __init__(self, key: _Optional[bytes] = ..., field: _Optional[bytes] = ...) -> None: ...

class MomentReply(_message.Message):
    __slots__ = ["exact", "moment", "run_again"]
    EXACT_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    RUN_AGAIN_FIELD_NUMBER: _ClassVar[int]
    exact: bool
    moment: bytes
    run_again: bool
    def __init__(self, moment: _Optional[bytes] = ..., run_again: bool = ..., exact: bool = ...) -> None: ...

class NodeLocation(_message.Message):
    __slots__ = ["address", "node", "region", "zone"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    address: str
    node: int
    region: str
    zone: str
    def __init__(self, node: _Optional[int] = ..., address: _Optional[str] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...

class Number(_message.Message):
    __slots__ = ["integer", "real"]
    INTEGER_FIELD_NUMBER: _ClassVar[int]
    REAL_FIELD_NUMBER: _ClassVar[int]
    integer: str
    real: float
    def __init__(self, integer: _Optional[str] = ..., real: _Optional[float] = ...) -> None: ...

class PassedTransaction(_message.Message):
    __slots__ = ["id", "keyspace_ids", "locked", "writes"]
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_IDS_FIELD_NUMBER: _ClassVar[int]
    LOCKED_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    id: str
    keyspace_ids: _containers.RepeatedScalarFieldContainer[int]
    locked: _containers.RepeatedScalarFieldContainer[int]
    writes: bool
    def __init__(self, id: _Optional[str] = ..., keyspace_ids: _Optional[_Iterable[int]] = ..., locked: _Optional[_Iterable[int]] = ..., writes: bool = ...) -> None: ...

class Persist(_message.Message):
    __slots__ = ["key"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class Put(_message.Message):
    __slots__ = ["context", "key", "value"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    context: bytes
    key: bytes
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., context: _Optional[bytes] = ...) -> None: ...

class Query(_message.Message):
    __slots__ = ["filter", "reduce", "scan"]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    REDUCE_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    filter: _containers.RepeatedScalarFieldContainer[str]
    reduce: Reduction
    scan: Scan
    def __init__(self, scan: _Optional[_Union[Scan, _Mapping]] = ..., filter: _Optional[_Iterable[str]] = ..., reduce: _Optional[_Union[Reduction, _Mapping]] = ...) -> None: ...

class RangeLocation(_message.Message):
    __slots__ = ["end", "epoch", "leader", "nodes", "range_id", "relays", "start"]
    END_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    RELAYS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    end: bytes
    epoch: int
    leader: int
    nodes: _containers.RepeatedScalarFieldContainer[int]
    range_id: int
    relays: _containers.RepeatedScalarFieldContainer[int]
    start: bytes
    def __init__(self, range_id: _Optional[int] = ..., epoch: _Optional[int] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., nodes: _Optional[_Iterable[int]] = ..., leader: _Optional[int] = ..., relays: _Optional[_Iterable[int]] = ...) -> None: ...

class Ranked(_message.Message):
    __slots__ = ["key", "number"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    number: Number
    def __init__(self, key: _Optional[bytes] = ..., number: _Optional[_Union[Number, _Mapping]] = ...) -> None: ...

class Reduction(_message.Message):
    __slots__ = ["max", "min", "sum", "top", "top_by"]
    MAX_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    TOP_BY_FIELD_NUMBER: _ClassVar[int]
    TOP_FIELD_NUMBER: _ClassVar[int]
    max: str
    min: str
    sum: str
    top: int
    top_by: str
    def __init__(self, sum: _Optional[str] = ..., min: _Optional[str] = ..., max: _Optional[str] = ..., top: _Optional[int] = ..., top_by: _Optional[str] = ...) -> None: ...

class RenewLock(_message.Message):
    __slots__ = ["fence", "key", "ttl_ms"]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    fence: int
    key: bytes
    ttl_ms: int
    def __init__(self, key: _Optional[bytes] = ..., fence: _Optional[int] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class Reply(_message.Message):
    __slots__ = ["clock", "commit", "compare_and_set", "counter_add", "edit", "error", "get", "get_many", "get_part", "join", "lock", "moment", "receipt", "scan", "tag", "token", "touch", "transact", "write"]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    COMPARE_AND_SET_FIELD_NUMBER: _ClassVar[int]
    COUNTER_ADD_FIELD_NUMBER: _ClassVar[int]
    EDIT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    GET_MANY_FIELD_NUMBER: _ClassVar[int]
    GET_PART_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TOUCH_FIELD_NUMBER: _ClassVar[int]
    TRANSACT_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    clock: int
    commit: CommitResult
    compare_and_set: CompareAndSetResult
    counter_add: CounterAddResult
    edit: EditResult
    error: _types_pb2.Error
    get: GetResult
    get_many: GetManyResult
    get_part: GetPartResult
    join: JoinResult
    lock: LockResult
    moment: MomentReply
    receipt: _types_pb2.Receipt
    scan: ScanResult
    tag: int
    token: bytes
    touch: TouchResult
    transact: TransactResult
    write: WriteResult
    def __init__(self, tag: _Optional[int] = ..., clock: _Optional[int] = ..., token: _Optional[bytes] = ..., receipt: _Optional[_Union[_types_pb2.Receipt, _Mapping]] = ..., moment: _Optional[_Union[MomentReply, _Mapping]] = ..., get: _Optional[_Union[GetResult, _Mapping]] = ..., write: _Optional[_Union[WriteResult, _Mapping]] = ..., compare_and_set: _Optional[_Union[CompareAndSetResult, _Mapping]] = ..., scan: _Optional[_Union[ScanResult, _Mapping]] = ..., counter_add: _Optional[_Union[CounterAddResult, _Mapping]] = ..., get_many: _Optional[_Union[GetManyResult, _Mapping]] = ..., transact: _Optional[_Union[TransactResult, _Mapping]] = ..., lock: _Optional[_Union[LockResult, _Mapping]] = ..., join: _Optional[_Union[JoinResult, _Mapping]] = ..., touch: _Optional[_Union[TouchResult, _Mapping]] = ..., edit: _Optional[_Union[EditResult, _Mapping]] = ..., get_part: _Optional[_Union[GetPartResult, _Mapping]] = ..., commit: _Optional[_Union[CommitResult, _Mapping]] = ..., error: _Optional[_Union[_types_pb2.Error, _Mapping]] = ...) -> None: ...

class ReplyFrame(_message.Message):
    __slots__ = ["frames_read", "last_part", "part", "replies"]
    FRAMES_READ_FIELD_NUMBER: _ClassVar[int]
    LAST_PART_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    frames_read: int
    last_part: bool
    part: bytes
    replies: _containers.RepeatedCompositeFieldContainer[Reply]
    def __init__(self, replies: _Optional[_Iterable[_Union[Reply, _Mapping]]] = ..., frames_read: _Optional[int] = ..., part: _Optional[bytes] = ..., last_part: bool = ...) -> None: ...

class Row(_message.Message):
    __slots__ = ["expiry", "key", "typed", "value", "version"]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TYPED_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    expiry: Expiry
    key: bytes
    typed: TypedValue
    value: bytes
    version: _types_pb2.Version
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., typed: _Optional[_Union[TypedValue, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ...) -> None: ...

class Scan(_message.Message):
    __slots__ = ["end", "full_page", "keep_pin", "keys_only", "limit", "max_bytes", "pin", "report_folded", "report_marks", "reverse", "snapshot", "start"]
    END_FIELD_NUMBER: _ClassVar[int]
    FULL_PAGE_FIELD_NUMBER: _ClassVar[int]
    KEEP_PIN_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    PIN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FOLDED_FIELD_NUMBER: _ClassVar[int]
    REPORT_MARKS_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    end: bytes
    full_page: bool
    keep_pin: bool
    keys_only: bool
    limit: int
    max_bytes: int
    pin: bytes
    report_folded: bool
    report_marks: bool
    reverse: bool
    snapshot: bool
    start: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., limit: _Optional[int] = ..., reverse: bool = ..., keys_only: bool = ..., max_bytes: _Optional[int] = ..., report_folded: bool = ..., full_page: bool = ..., snapshot: bool = ..., report_marks: bool = ..., pin: _Optional[bytes] = ..., keep_pin: bool = ...) -> None: ...

class ScanResult(_message.Message):
    __slots__ = ["aggregate", "bytes_read", "folded_to", "incomparable", "marks", "pin", "resume", "rows", "skipped", "snapshot", "warnings"]
    AGGREGATE_FIELD_NUMBER: _ClassVar[int]
    BYTES_READ_FIELD_NUMBER: _ClassVar[int]
    FOLDED_TO_FIELD_NUMBER: _ClassVar[int]
    INCOMPARABLE_FIELD_NUMBER: _ClassVar[int]
    MARKS_FIELD_NUMBER: _ClassVar[int]
    PIN_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    aggregate: Aggregate
    bytes_read: int
    folded_to: int
    incomparable: int
    marks: _containers.RepeatedCompositeFieldContainer[SpanMark]
    pin: bytes
    resume: bytes
    rows: _containers.RepeatedCompositeFieldContainer[Row]
    skipped: int
    snapshot: bool
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, rows: _Optional[_Iterable[_Union[Row, _Mapping]]] = ..., resume: _Optional[bytes] = ..., aggregate: _Optional[_Union[Aggregate, _Mapping]] = ..., skipped: _Optional[int] = ..., bytes_read: _Optional[int] = ..., folded_to: _Optional[int] = ..., incomparable: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ..., snapshot: bool = ..., marks: _Optional[_Iterable[_Union[SpanMark, _Mapping]]] = ..., pin: _Optional[bytes] = ...) -> None: ...

class SetAdd(_message.Message):
    __slots__ = ["element", "key"]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    element: bytes
    key: bytes
    def __init__(self, key: _Optional[bytes] = ..., element: _Optional[bytes] = ...) -> None: ...

class SetRemove(_message.Message):
    __slots__ = ["element", "key"]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    element: bytes
    key: bytes
    def __init__(self, key: _Optional[bytes] = ..., element: _Optional[bytes] = ...) -> None: ...

class Sibling(_message.Message):
    __slots__ = ["value", "version"]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    version: _types_pb2.Version
    def __init__(self, value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ...) -> None: ...

class Siblings(_message.Message):
    __slots__ = ["context", "siblings"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    context: bytes
    siblings: _containers.RepeatedCompositeFieldContainer[Sibling]
    def __init__(self, siblings: _Optional[_Iterable[_Union[Sibling, _Mapping]]] = ..., context: _Optional[bytes] = ...) -> None: ...

class Span(_message.Message):
    __slots__ = ["end", "start"]
    END_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    end: bytes
    start: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class SpanMark(_message.Message):
    __slots__ = ["end", "keyspace_id", "mark", "start"]
    END_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    end: bytes
    keyspace_id: int
    mark: int
    start: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., mark: _Optional[int] = ..., keyspace_id: _Optional[int] = ...) -> None: ...

class TakeReply(_message.Message):
    __slots__ = ["allowed", "remaining", "reset_after_ms", "retry_after_ms"]
    ALLOWED_FIELD_NUMBER: _ClassVar[int]
    REMAINING_FIELD_NUMBER: _ClassVar[int]
    RESET_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    allowed: bool
    remaining: int
    reset_after_ms: int
    retry_after_ms: int
    def __init__(self, allowed: bool = ..., retry_after_ms: _Optional[int] = ..., remaining: _Optional[int] = ..., reset_after_ms: _Optional[int] = ...) -> None: ...

class TakeRequest(_message.Message):
    __slots__ = ["key", "keyspace", "rate", "tokens"]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    keyspace: str
    rate: _types_pb2.Rate
    tokens: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., rate: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., tokens: _Optional[int] = ...) -> None: ...

class Touch(_message.Message):
    __slots__ = ["key", "ttl_ms"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    ttl_ms: int
    def __init__(self, key: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class TouchResult(_message.Message):
    __slots__ = ["exists"]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    exists: bool
    def __init__(self, exists: bool = ...) -> None: ...

class Transact(_message.Message):
    __slots__ = ["conditions", "writes"]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    conditions: _containers.RepeatedCompositeFieldContainer[Condition]
    writes: _containers.RepeatedCompositeFieldContainer[TransactWrite]
    def __init__(self, conditions: _Optional[_Iterable[_Union[Condition, _Mapping]]] = ..., writes: _Optional[_Iterable[_Union[TransactWrite, _Mapping]]] = ...) -> None: ...

class TransactResult(_message.Message):
    __slots__ = ["applied", "existed", "failed_condition", "version"]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    FAILED_CONDITION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    existed: _containers.RepeatedScalarFieldContainer[bool]
    failed_condition: int
    version: _types_pb2.Version
    def __init__(self, applied: bool = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., failed_condition: _Optional[int] = ..., existed: _Optional[_Iterable[bool]] = ...) -> None: ...

class TransactWrite(_message.Message):
    __slots__ = ["counter_add", "counter_reset", "delete", "edit", "flag_disable", "flag_enable", "map_put", "map_remove", "put", "set_add", "set_remove", "ttl_ms"]
    COUNTER_ADD_FIELD_NUMBER: _ClassVar[int]
    COUNTER_RESET_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    EDIT_FIELD_NUMBER: _ClassVar[int]
    FLAG_DISABLE_FIELD_NUMBER: _ClassVar[int]
    FLAG_ENABLE_FIELD_NUMBER: _ClassVar[int]
    MAP_PUT_FIELD_NUMBER: _ClassVar[int]
    MAP_REMOVE_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    SET_ADD_FIELD_NUMBER: _ClassVar[int]
    SET_REMOVE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    counter_add: CounterAdd
    counter_reset: CounterReset
    delete: Delete
    edit: Edit
    flag_disable: FlagDisable
    flag_enable: FlagEnable
    map_put: MapPut
    map_remove: MapRemove
    put: Put
    set_add: SetAdd
    set_remove: SetRemove
    ttl_ms: int
    def __init__(self, ttl_ms: _Optional[int] = ..., put: _Optional[_Union[Put, _Mapping]] = ..., delete: _Optional[_Union[Delete, _Mapping]] = ..., counter_add: _Optional[_Union[CounterAdd, _Mapping]] = ..., counter_reset: _Optional[_Union[CounterReset, _Mapping]] = ..., set_add: _Optional[_Union[SetAdd, _Mapping]] = ..., set_remove: _Optional[_Union[SetRemove, _Mapping]] = ..., map_put: _Optional[_Union[MapPut, _Mapping]] = ..., map_remove: _Optional[_Union[MapRemove, _Mapping]] = ..., flag_enable: _Optional[_Union[FlagEnable, _Mapping]] = ..., flag_disable: _Optional[_Union[FlagDisable, _Mapping]] = ..., edit: _Optional[_Union[Edit, _Mapping]] = ...) -> None: ...

class TypedValue(_message.Message):
    __slots__ = ["counter", "exact_counter", "flag", "map", "set", "siblings"]
    COUNTER_FIELD_NUMBER: _ClassVar[int]
    EXACT_COUNTER_FIELD_NUMBER: _ClassVar[int]
    FLAG_FIELD_NUMBER: _ClassVar[int]
    MAP_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    counter: int
    exact_counter: str
    flag: bool
    map: Fields
    set: Elements
    siblings: Siblings
    def __init__(self, counter: _Optional[int] = ..., set: _Optional[_Union[Elements, _Mapping]] = ..., map: _Optional[_Union[Fields, _Mapping]] = ..., flag: bool = ..., siblings: _Optional[_Union[Siblings, _Mapping]] = ..., exact_counter: _Optional[str] = ...) -> None: ...

class Unlock(_message.Message):
    __slots__ = ["fence", "key"]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    fence: int
    key: bytes
    def __init__(self, key: _Optional[bytes] = ..., fence: _Optional[int] = ...) -> None: ...

class WatchFrame(_message.Message):
    __slots__ = ["caught_up", "complete_to", "events", "last_part", "merged_to", "part", "passed", "position", "position_continues", "stalled", "token"]
    CAUGHT_UP_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_TO_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    LAST_PART_FIELD_NUMBER: _ClassVar[int]
    MERGED_TO_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    POSITION_CONTINUES_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    STALLED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    caught_up: bool
    complete_to: int
    events: _containers.RepeatedCompositeFieldContainer[Event]
    last_part: bool
    merged_to: int
    part: bytes
    passed: _containers.RepeatedCompositeFieldContainer[PassedTransaction]
    position: bytes
    position_continues: bool
    stalled: _containers.RepeatedCompositeFieldContainer[Span]
    token: bytes
    def __init__(self, events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., position: _Optional[bytes] = ..., position_continues: bool = ..., token: _Optional[bytes] = ..., caught_up: bool = ..., stalled: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., complete_to: _Optional[int] = ..., merged_to: _Optional[int] = ..., part: _Optional[bytes] = ..., last_part: bool = ..., passed: _Optional[_Iterable[_Union[PassedTransaction, _Mapping]]] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ["barrier", "end", "initial", "keyspace", "level", "pass_stuck_transactions", "position", "report_progress", "start", "token"]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    INITIAL_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    PASS_STUCK_TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    REPORT_PROGRESS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    barrier: bool
    end: bytes
    initial: bool
    keyspace: str
    level: _types_pb2.Level
    pass_stuck_transactions: bool
    position: bytes
    report_progress: bool
    start: bytes
    token: bytes
    def __init__(self, keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., level: _Optional[_Union[_types_pb2.Level, str]] = ..., position: _Optional[bytes] = ..., initial: bool = ..., barrier: bool = ..., token: _Optional[bytes] = ..., report_progress: bool = ..., pass_stuck_transactions: bool = ...) -> None: ...

class WriteResult(_message.Message):
    __slots__ = ["version"]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    version: _types_pb2.Version
    def __init__(self, version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ...) -> None: ...

class EventKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
