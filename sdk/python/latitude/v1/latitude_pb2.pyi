from latitude.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EventKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVENT_KIND_UNSPECIFIED: _ClassVar[EventKind]
    EVENT_KIND_PUT: _ClassVar[EventKind]
    EVENT_KIND_DELETE: _ClassVar[EventKind]
    EVENT_KIND_EXPIRE: _ClassVar[EventKind]
    EVENT_KIND_RESET: _ClassVar[EventKind]
EVENT_KIND_UNSPECIFIED: EventKind
EVENT_KIND_PUT: EventKind
EVENT_KIND_DELETE: EventKind
EVENT_KIND_EXPIRE: EventKind
EVENT_KIND_RESET: EventKind

class TakeRequest(_message.Message):
    __slots__ = ("keyspace", "key", "rate", "tokens")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    rate: _types_pb2.Rate
    tokens: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., rate: _Optional[_Union[_types_pb2.Rate, _Mapping]] = ..., tokens: _Optional[int] = ...) -> None: ...

class TakeReply(_message.Message):
    __slots__ = ("allowed", "retry_after_ms", "remaining", "reset_after_ms")
    ALLOWED_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    REMAINING_FIELD_NUMBER: _ClassVar[int]
    RESET_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    allowed: bool
    retry_after_ms: int
    remaining: int
    reset_after_ms: int
    def __init__(self, allowed: _Optional[bool] = ..., retry_after_ms: _Optional[int] = ..., remaining: _Optional[int] = ..., reset_after_ms: _Optional[int] = ...) -> None: ...

class Command(_message.Message):
    __slots__ = ("tag", "keyspace", "keyspace_id", "range_id", "range_epoch", "level", "accept", "id", "token", "timeout_ms", "receipt", "max_staleness_ms", "request_id", "no_forward", "ack_replicas", "region", "ttl_ms", "session_slot", "slot_reset", "relay", "checks_reads", "contended_call", "may_be_stale", "traceparent", "moment", "report_stages", "id_replaceable", "deleted_prefix_len", "get", "put", "delete", "compare_and_set", "scan", "counter_add", "counter_reset", "set_add", "set_remove", "map_put", "map_remove", "flag_enable", "flag_disable", "get_many", "transact", "lock", "renew_lock", "unlock", "join", "query", "touch", "persist", "edit", "get_part", "commit", "delete_prefix", "put_keeping_expiry", "compare_and_set_keeping_expiry")
    TAG_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    RANGE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    NO_FORWARD_FIELD_NUMBER: _ClassVar[int]
    ACK_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    SESSION_SLOT_FIELD_NUMBER: _ClassVar[int]
    SLOT_RESET_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    CHECKS_READS_FIELD_NUMBER: _ClassVar[int]
    CONTENDED_CALL_FIELD_NUMBER: _ClassVar[int]
    MAY_BE_STALE_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    REPORT_STAGES_FIELD_NUMBER: _ClassVar[int]
    ID_REPLACEABLE_FIELD_NUMBER: _ClassVar[int]
    DELETED_PREFIX_LEN_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    COMPARE_AND_SET_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    COUNTER_ADD_FIELD_NUMBER: _ClassVar[int]
    COUNTER_RESET_FIELD_NUMBER: _ClassVar[int]
    SET_ADD_FIELD_NUMBER: _ClassVar[int]
    SET_REMOVE_FIELD_NUMBER: _ClassVar[int]
    MAP_PUT_FIELD_NUMBER: _ClassVar[int]
    MAP_REMOVE_FIELD_NUMBER: _ClassVar[int]
    FLAG_ENABLE_FIELD_NUMBER: _ClassVar[int]
    FLAG_DISABLE_FIELD_NUMBER: _ClassVar[int]
    GET_MANY_FIELD_NUMBER: _ClassVar[int]
    TRANSACT_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    RENEW_LOCK_FIELD_NUMBER: _ClassVar[int]
    UNLOCK_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    TOUCH_FIELD_NUMBER: _ClassVar[int]
    PERSIST_FIELD_NUMBER: _ClassVar[int]
    EDIT_FIELD_NUMBER: _ClassVar[int]
    GET_PART_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    DELETE_PREFIX_FIELD_NUMBER: _ClassVar[int]
    PUT_KEEPING_EXPIRY_FIELD_NUMBER: _ClassVar[int]
    COMPARE_AND_SET_KEEPING_EXPIRY_FIELD_NUMBER: _ClassVar[int]
    tag: int
    keyspace: str
    keyspace_id: int
    range_id: int
    range_epoch: int
    level: _types_pb2.Level
    accept: _containers.RepeatedScalarFieldContainer[_types_pb2.Level]
    id: _types_pb2.OperationId
    token: bytes
    timeout_ms: int
    receipt: _types_pb2.ReceiptDetail
    max_staleness_ms: int
    request_id: str
    no_forward: bool
    ack_replicas: int
    region: str
    ttl_ms: int
    session_slot: int
    slot_reset: bool
    relay: bool
    checks_reads: bool
    contended_call: int
    may_be_stale: bool
    traceparent: str
    moment: bytes
    report_stages: bool
    id_replaceable: bool
    deleted_prefix_len: int
    get: Get
    put: Put
    delete: Delete
    compare_and_set: CompareAndSet
    scan: Scan
    counter_add: CounterAdd
    counter_reset: CounterReset
    set_add: SetAdd
    set_remove: SetRemove
    map_put: MapPut
    map_remove: MapRemove
    flag_enable: FlagEnable
    flag_disable: FlagDisable
    get_many: GetMany
    transact: Transact
    lock: Lock
    renew_lock: RenewLock
    unlock: Unlock
    join: Join
    query: Query
    touch: Touch
    persist: Persist
    edit: Edit
    get_part: GetPart
    commit: Commit
    delete_prefix: DeletePrefix
    put_keeping_expiry: Put
    compare_and_set_keeping_expiry: CompareAndSet
    def __init__(self, tag: _Optional[int] = ..., keyspace: _Optional[str] = ..., keyspace_id: _Optional[int] = ..., range_id: _Optional[int] = ..., range_epoch: _Optional[int] = ..., level: _Optional[_Union[_types_pb2.Level, str]] = ..., accept: _Optional[_Iterable[_Union[_types_pb2.Level, str]]] = ..., id: _Optional[_Union[_types_pb2.OperationId, _Mapping]] = ..., token: _Optional[bytes] = ..., timeout_ms: _Optional[int] = ..., receipt: _Optional[_Union[_types_pb2.ReceiptDetail, str]] = ..., max_staleness_ms: _Optional[int] = ..., request_id: _Optional[str] = ..., no_forward: _Optional[bool] = ..., ack_replicas: _Optional[int] = ..., region: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., session_slot: _Optional[int] = ..., slot_reset: _Optional[bool] = ..., relay: _Optional[bool] = ..., checks_reads: _Optional[bool] = ..., contended_call: _Optional[int] = ..., may_be_stale: _Optional[bool] = ..., traceparent: _Optional[str] = ..., moment: _Optional[bytes] = ..., report_stages: _Optional[bool] = ..., id_replaceable: _Optional[bool] = ..., deleted_prefix_len: _Optional[int] = ..., get: _Optional[_Union[Get, _Mapping]] = ..., put: _Optional[_Union[Put, _Mapping]] = ..., delete: _Optional[_Union[Delete, _Mapping]] = ..., compare_and_set: _Optional[_Union[CompareAndSet, _Mapping]] = ..., scan: _Optional[_Union[Scan, _Mapping]] = ..., counter_add: _Optional[_Union[CounterAdd, _Mapping]] = ..., counter_reset: _Optional[_Union[CounterReset, _Mapping]] = ..., set_add: _Optional[_Union[SetAdd, _Mapping]] = ..., set_remove: _Optional[_Union[SetRemove, _Mapping]] = ..., map_put: _Optional[_Union[MapPut, _Mapping]] = ..., map_remove: _Optional[_Union[MapRemove, _Mapping]] = ..., flag_enable: _Optional[_Union[FlagEnable, _Mapping]] = ..., flag_disable: _Optional[_Union[FlagDisable, _Mapping]] = ..., get_many: _Optional[_Union[GetMany, _Mapping]] = ..., transact: _Optional[_Union[Transact, _Mapping]] = ..., lock: _Optional[_Union[Lock, _Mapping]] = ..., renew_lock: _Optional[_Union[RenewLock, _Mapping]] = ..., unlock: _Optional[_Union[Unlock, _Mapping]] = ..., join: _Optional[_Union[Join, _Mapping]] = ..., query: _Optional[_Union[Query, _Mapping]] = ..., touch: _Optional[_Union[Touch, _Mapping]] = ..., persist: _Optional[_Union[Persist, _Mapping]] = ..., edit: _Optional[_Union[Edit, _Mapping]] = ..., get_part: _Optional[_Union[GetPart, _Mapping]] = ..., commit: _Optional[_Union[Commit, _Mapping]] = ..., delete_prefix: _Optional[_Union[DeletePrefix, _Mapping]] = ..., put_keeping_expiry: _Optional[_Union[Put, _Mapping]] = ..., compare_and_set_keeping_expiry: _Optional[_Union[CompareAndSet, _Mapping]] = ...) -> None: ...

class Join(_message.Message):
    __slots__ = ("tokens",)
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    tokens: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, tokens: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Get(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class GetMany(_message.Message):
    __slots__ = ("keys",)
    KEYS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Put(_message.Message):
    __slots__ = ("key", "value", "context")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    context: bytes
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., context: _Optional[bytes] = ...) -> None: ...

class Delete(_message.Message):
    __slots__ = ("key", "context")
    KEY_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    context: bytes
    def __init__(self, key: _Optional[bytes] = ..., context: _Optional[bytes] = ...) -> None: ...

class DeletePrefix(_message.Message):
    __slots__ = ("prefix", "page")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    page: bytes
    def __init__(self, prefix: _Optional[bytes] = ..., page: _Optional[bytes] = ...) -> None: ...

class CompareAndSet(_message.Message):
    __slots__ = ("key", "absent", "value", "version", "new_value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NEW_VALUE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    absent: bool
    value: bytes
    version: _types_pb2.Version
    new_value: bytes
    def __init__(self, key: _Optional[bytes] = ..., absent: _Optional[bool] = ..., value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., new_value: _Optional[bytes] = ...) -> None: ...

class Scan(_message.Message):
    __slots__ = ("start", "end", "limit", "reverse", "keys_only", "max_bytes", "report_folded", "full_page", "snapshot", "report_marks", "pin", "keep_pin")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    REPORT_FOLDED_FIELD_NUMBER: _ClassVar[int]
    FULL_PAGE_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    REPORT_MARKS_FIELD_NUMBER: _ClassVar[int]
    PIN_FIELD_NUMBER: _ClassVar[int]
    KEEP_PIN_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    end: bytes
    limit: int
    reverse: bool
    keys_only: bool
    max_bytes: int
    report_folded: bool
    full_page: bool
    snapshot: bool
    report_marks: bool
    pin: bytes
    keep_pin: bool
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., limit: _Optional[int] = ..., reverse: _Optional[bool] = ..., keys_only: _Optional[bool] = ..., max_bytes: _Optional[int] = ..., report_folded: _Optional[bool] = ..., full_page: _Optional[bool] = ..., snapshot: _Optional[bool] = ..., report_marks: _Optional[bool] = ..., pin: _Optional[bytes] = ..., keep_pin: _Optional[bool] = ...) -> None: ...

class Query(_message.Message):
    __slots__ = ("scan", "filter", "reduce")
    SCAN_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    REDUCE_FIELD_NUMBER: _ClassVar[int]
    scan: Scan
    filter: _containers.RepeatedScalarFieldContainer[str]
    reduce: Reduction
    def __init__(self, scan: _Optional[_Union[Scan, _Mapping]] = ..., filter: _Optional[_Iterable[str]] = ..., reduce: _Optional[_Union[Reduction, _Mapping]] = ...) -> None: ...

class Reduction(_message.Message):
    __slots__ = ("sum", "min", "max", "top", "top_by")
    SUM_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    TOP_FIELD_NUMBER: _ClassVar[int]
    TOP_BY_FIELD_NUMBER: _ClassVar[int]
    sum: str
    min: str
    max: str
    top: int
    top_by: str
    def __init__(self, sum: _Optional[str] = ..., min: _Optional[str] = ..., max: _Optional[str] = ..., top: _Optional[int] = ..., top_by: _Optional[str] = ...) -> None: ...

class CounterAdd(_message.Message):
    __slots__ = ("key", "amount", "least", "most", "must_exist")
    KEY_FIELD_NUMBER: _ClassVar[int]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    LEAST_FIELD_NUMBER: _ClassVar[int]
    MOST_FIELD_NUMBER: _ClassVar[int]
    MUST_EXIST_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    amount: int
    least: int
    most: int
    must_exist: bool
    def __init__(self, key: _Optional[bytes] = ..., amount: _Optional[int] = ..., least: _Optional[int] = ..., most: _Optional[int] = ..., must_exist: _Optional[bool] = ...) -> None: ...

class CounterReset(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class SetAdd(_message.Message):
    __slots__ = ("key", "element")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    element: bytes
    def __init__(self, key: _Optional[bytes] = ..., element: _Optional[bytes] = ...) -> None: ...

class SetRemove(_message.Message):
    __slots__ = ("key", "element")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    element: bytes
    def __init__(self, key: _Optional[bytes] = ..., element: _Optional[bytes] = ...) -> None: ...

class MapPut(_message.Message):
    __slots__ = ("key", "field", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    field: bytes
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., field: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class MapRemove(_message.Message):
    __slots__ = ("key", "field")
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    field: bytes
    def __init__(self, key: _Optional[bytes] = ..., field: _Optional[bytes] = ...) -> None: ...

class FlagEnable(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class FlagDisable(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class Touch(_message.Message):
    __slots__ = ("key", "ttl_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    ttl_ms: int
    def __init__(self, key: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class Persist(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class Edit(_message.Message):
    __slots__ = ("key", "add", "put", "remove", "report", "set_only", "map_only", "load", "load_appends")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    SET_ONLY_FIELD_NUMBER: _ClassVar[int]
    MAP_ONLY_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    LOAD_APPENDS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    add: _containers.RepeatedScalarFieldContainer[bytes]
    put: _containers.RepeatedCompositeFieldContainer[Field]
    remove: _containers.RepeatedScalarFieldContainer[bytes]
    report: bool
    set_only: bool
    map_only: bool
    load: bytes
    load_appends: bool
    def __init__(self, key: _Optional[bytes] = ..., add: _Optional[_Iterable[bytes]] = ..., put: _Optional[_Iterable[_Union[Field, _Mapping]]] = ..., remove: _Optional[_Iterable[bytes]] = ..., report: _Optional[bool] = ..., set_only: _Optional[bool] = ..., map_only: _Optional[bool] = ..., load: _Optional[bytes] = ..., load_appends: _Optional[bool] = ...) -> None: ...

class GetPart(_message.Message):
    __slots__ = ("key", "names")
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    names: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, key: _Optional[bytes] = ..., names: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Transact(_message.Message):
    __slots__ = ("conditions", "writes")
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    conditions: _containers.RepeatedCompositeFieldContainer[Condition]
    writes: _containers.RepeatedCompositeFieldContainer[TransactWrite]
    def __init__(self, conditions: _Optional[_Iterable[_Union[Condition, _Mapping]]] = ..., writes: _Optional[_Iterable[_Union[TransactWrite, _Mapping]]] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("key", "exists", "value", "version", "changed", "span")
    KEY_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    SPAN_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    exists: bool
    value: bytes
    version: _types_pb2.Version
    changed: int
    span: SpanMark
    def __init__(self, key: _Optional[bytes] = ..., exists: _Optional[bool] = ..., value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., changed: _Optional[int] = ..., span: _Optional[_Union[SpanMark, _Mapping]] = ...) -> None: ...

class SpanMark(_message.Message):
    __slots__ = ("start", "end", "mark", "keyspace_id")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    end: bytes
    mark: int
    keyspace_id: int
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., mark: _Optional[int] = ..., keyspace_id: _Optional[int] = ...) -> None: ...

class TransactWrite(_message.Message):
    __slots__ = ("ttl_ms", "put", "delete", "counter_add", "counter_reset", "set_add", "set_remove", "map_put", "map_remove", "flag_enable", "flag_disable", "edit", "put_keeping_expiry")
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    COUNTER_ADD_FIELD_NUMBER: _ClassVar[int]
    COUNTER_RESET_FIELD_NUMBER: _ClassVar[int]
    SET_ADD_FIELD_NUMBER: _ClassVar[int]
    SET_REMOVE_FIELD_NUMBER: _ClassVar[int]
    MAP_PUT_FIELD_NUMBER: _ClassVar[int]
    MAP_REMOVE_FIELD_NUMBER: _ClassVar[int]
    FLAG_ENABLE_FIELD_NUMBER: _ClassVar[int]
    FLAG_DISABLE_FIELD_NUMBER: _ClassVar[int]
    EDIT_FIELD_NUMBER: _ClassVar[int]
    PUT_KEEPING_EXPIRY_FIELD_NUMBER: _ClassVar[int]
    ttl_ms: int
    put: Put
    delete: Delete
    counter_add: CounterAdd
    counter_reset: CounterReset
    set_add: SetAdd
    set_remove: SetRemove
    map_put: MapPut
    map_remove: MapRemove
    flag_enable: FlagEnable
    flag_disable: FlagDisable
    edit: Edit
    put_keeping_expiry: Put
    def __init__(self, ttl_ms: _Optional[int] = ..., put: _Optional[_Union[Put, _Mapping]] = ..., delete: _Optional[_Union[Delete, _Mapping]] = ..., counter_add: _Optional[_Union[CounterAdd, _Mapping]] = ..., counter_reset: _Optional[_Union[CounterReset, _Mapping]] = ..., set_add: _Optional[_Union[SetAdd, _Mapping]] = ..., set_remove: _Optional[_Union[SetRemove, _Mapping]] = ..., map_put: _Optional[_Union[MapPut, _Mapping]] = ..., map_remove: _Optional[_Union[MapRemove, _Mapping]] = ..., flag_enable: _Optional[_Union[FlagEnable, _Mapping]] = ..., flag_disable: _Optional[_Union[FlagDisable, _Mapping]] = ..., edit: _Optional[_Union[Edit, _Mapping]] = ..., put_keeping_expiry: _Optional[_Union[Put, _Mapping]] = ...) -> None: ...

class Commit(_message.Message):
    __slots__ = ("conditions", "writes")
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    conditions: _containers.RepeatedCompositeFieldContainer[CommitCondition]
    writes: _containers.RepeatedCompositeFieldContainer[CommitWrite]
    def __init__(self, conditions: _Optional[_Iterable[_Union[CommitCondition, _Mapping]]] = ..., writes: _Optional[_Iterable[_Union[CommitWrite, _Mapping]]] = ...) -> None: ...

class CommitCondition(_message.Message):
    __slots__ = ("keyspace", "condition", "keyspace_id")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    condition: Condition
    keyspace_id: int
    def __init__(self, keyspace: _Optional[str] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., keyspace_id: _Optional[int] = ...) -> None: ...

class CommitWrite(_message.Message):
    __slots__ = ("keyspace", "write", "keyspace_id")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    write: TransactWrite
    keyspace_id: int
    def __init__(self, keyspace: _Optional[str] = ..., write: _Optional[_Union[TransactWrite, _Mapping]] = ..., keyspace_id: _Optional[int] = ...) -> None: ...

class Lock(_message.Message):
    __slots__ = ("key", "value", "ttl_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    ttl_ms: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class RenewLock(_message.Message):
    __slots__ = ("key", "fence", "ttl_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    fence: int
    ttl_ms: int
    def __init__(self, key: _Optional[bytes] = ..., fence: _Optional[int] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class Unlock(_message.Message):
    __slots__ = ("key", "fence")
    KEY_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    fence: int
    def __init__(self, key: _Optional[bytes] = ..., fence: _Optional[int] = ...) -> None: ...

class Reply(_message.Message):
    __slots__ = ("tag", "clock", "token", "receipt", "moment", "get", "write", "compare_and_set", "scan", "counter_add", "get_many", "transact", "lock", "join", "touch", "edit", "get_part", "commit", "delete_prefix", "error")
    TAG_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    COMPARE_AND_SET_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    COUNTER_ADD_FIELD_NUMBER: _ClassVar[int]
    GET_MANY_FIELD_NUMBER: _ClassVar[int]
    TRANSACT_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    TOUCH_FIELD_NUMBER: _ClassVar[int]
    EDIT_FIELD_NUMBER: _ClassVar[int]
    GET_PART_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    DELETE_PREFIX_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    tag: int
    clock: int
    token: bytes
    receipt: _types_pb2.Receipt
    moment: MomentReply
    get: GetResult
    write: WriteResult
    compare_and_set: CompareAndSetResult
    scan: ScanResult
    counter_add: CounterAddResult
    get_many: GetManyResult
    transact: TransactResult
    lock: LockResult
    join: JoinResult
    touch: TouchResult
    edit: EditResult
    get_part: GetPartResult
    commit: CommitResult
    delete_prefix: DeletePrefixResult
    error: _types_pb2.Error
    def __init__(self, tag: _Optional[int] = ..., clock: _Optional[int] = ..., token: _Optional[bytes] = ..., receipt: _Optional[_Union[_types_pb2.Receipt, _Mapping]] = ..., moment: _Optional[_Union[MomentReply, _Mapping]] = ..., get: _Optional[_Union[GetResult, _Mapping]] = ..., write: _Optional[_Union[WriteResult, _Mapping]] = ..., compare_and_set: _Optional[_Union[CompareAndSetResult, _Mapping]] = ..., scan: _Optional[_Union[ScanResult, _Mapping]] = ..., counter_add: _Optional[_Union[CounterAddResult, _Mapping]] = ..., get_many: _Optional[_Union[GetManyResult, _Mapping]] = ..., transact: _Optional[_Union[TransactResult, _Mapping]] = ..., lock: _Optional[_Union[LockResult, _Mapping]] = ..., join: _Optional[_Union[JoinResult, _Mapping]] = ..., touch: _Optional[_Union[TouchResult, _Mapping]] = ..., edit: _Optional[_Union[EditResult, _Mapping]] = ..., get_part: _Optional[_Union[GetPartResult, _Mapping]] = ..., commit: _Optional[_Union[CommitResult, _Mapping]] = ..., delete_prefix: _Optional[_Union[DeletePrefixResult, _Mapping]] = ..., error: _Optional[_Union[_types_pb2.Error, _Mapping]] = ...) -> None: ...

class MomentReply(_message.Message):
    __slots__ = ("moment", "run_again", "exact")
    MOMENT_FIELD_NUMBER: _ClassVar[int]
    RUN_AGAIN_FIELD_NUMBER: _ClassVar[int]
    EXACT_FIELD_NUMBER: _ClassVar[int]
    moment: bytes
    run_again: bool
    exact: bool
    def __init__(self, moment: _Optional[bytes] = ..., run_again: _Optional[bool] = ..., exact: _Optional[bool] = ...) -> None: ...

class JoinResult(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DeletePrefixResult(_message.Message):
    __slots__ = ("deleted", "next_page")
    DELETED_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_FIELD_NUMBER: _ClassVar[int]
    deleted: int
    next_page: bytes
    def __init__(self, deleted: _Optional[int] = ..., next_page: _Optional[bytes] = ...) -> None: ...

class TouchResult(_message.Message):
    __slots__ = ("exists",)
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    exists: bool
    def __init__(self, exists: _Optional[bool] = ...) -> None: ...

class EditResult(_message.Message):
    __slots__ = ("version", "existed")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    version: _types_pb2.Version
    existed: _containers.RepeatedScalarFieldContainer[bool]
    def __init__(self, version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., existed: _Optional[_Iterable[bool]] = ...) -> None: ...

class GetPartResult(_message.Message):
    __slots__ = ("found", "size", "version", "expiry")
    FOUND_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    found: TypedValue
    size: int
    version: _types_pb2.Version
    expiry: Expiry
    def __init__(self, found: _Optional[_Union[TypedValue, _Mapping]] = ..., size: _Optional[int] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ...) -> None: ...

class GetResult(_message.Message):
    __slots__ = ("value", "version", "typed", "expiry", "changed")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TYPED_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    version: _types_pb2.Version
    typed: TypedValue
    expiry: Expiry
    changed: int
    def __init__(self, value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., typed: _Optional[_Union[TypedValue, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ..., changed: _Optional[int] = ...) -> None: ...

class Expiry(_message.Message):
    __slots__ = ("at_unix_ms", "remaining_ms")
    AT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    at_unix_ms: int
    remaining_ms: int
    def __init__(self, at_unix_ms: _Optional[int] = ..., remaining_ms: _Optional[int] = ...) -> None: ...

class GetManyResult(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[GetResult]
    def __init__(self, results: _Optional[_Iterable[_Union[GetResult, _Mapping]]] = ...) -> None: ...

class TransactResult(_message.Message):
    __slots__ = ("applied", "version", "failed_condition", "existed")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    FAILED_CONDITION_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    version: _types_pb2.Version
    failed_condition: int
    existed: _containers.RepeatedScalarFieldContainer[bool]
    def __init__(self, applied: _Optional[bool] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., failed_condition: _Optional[int] = ..., existed: _Optional[_Iterable[bool]] = ...) -> None: ...

class CommitResult(_message.Message):
    __slots__ = ("applied", "version", "failed_condition", "failed_bound")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    FAILED_CONDITION_FIELD_NUMBER: _ClassVar[int]
    FAILED_BOUND_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    version: _types_pb2.Version
    failed_condition: int
    failed_bound: int
    def __init__(self, applied: _Optional[bool] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., failed_condition: _Optional[int] = ..., failed_bound: _Optional[int] = ...) -> None: ...

class LockResult(_message.Message):
    __slots__ = ("applied", "fence", "valid_ms")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    VALID_MS_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    fence: int
    valid_ms: int
    def __init__(self, applied: _Optional[bool] = ..., fence: _Optional[int] = ..., valid_ms: _Optional[int] = ...) -> None: ...

class TypedValue(_message.Message):
    __slots__ = ("counter", "set", "map", "flag", "siblings", "exact_counter")
    COUNTER_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    MAP_FIELD_NUMBER: _ClassVar[int]
    FLAG_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    EXACT_COUNTER_FIELD_NUMBER: _ClassVar[int]
    counter: int
    set: Elements
    map: Fields
    flag: bool
    siblings: Siblings
    exact_counter: str
    def __init__(self, counter: _Optional[int] = ..., set: _Optional[_Union[Elements, _Mapping]] = ..., map: _Optional[_Union[Fields, _Mapping]] = ..., flag: _Optional[bool] = ..., siblings: _Optional[_Union[Siblings, _Mapping]] = ..., exact_counter: _Optional[str] = ...) -> None: ...

class Elements(_message.Message):
    __slots__ = ("elements",)
    ELEMENTS_FIELD_NUMBER: _ClassVar[int]
    elements: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, elements: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Fields(_message.Message):
    __slots__ = ("fields",)
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.RepeatedCompositeFieldContainer[Field]
    def __init__(self, fields: _Optional[_Iterable[_Union[Field, _Mapping]]] = ...) -> None: ...

class Field(_message.Message):
    __slots__ = ("field", "value")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    field: bytes
    value: bytes
    def __init__(self, field: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class Siblings(_message.Message):
    __slots__ = ("siblings", "context")
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    siblings: _containers.RepeatedCompositeFieldContainer[Sibling]
    context: bytes
    def __init__(self, siblings: _Optional[_Iterable[_Union[Sibling, _Mapping]]] = ..., context: _Optional[bytes] = ...) -> None: ...

class Sibling(_message.Message):
    __slots__ = ("value", "version")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    version: _types_pb2.Version
    def __init__(self, value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ...) -> None: ...

class WriteResult(_message.Message):
    __slots__ = ("version",)
    VERSION_FIELD_NUMBER: _ClassVar[int]
    version: _types_pb2.Version
    def __init__(self, version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ...) -> None: ...

class CounterAddResult(_message.Message):
    __slots__ = ("applied", "version", "sum")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    version: _types_pb2.Version
    sum: int
    def __init__(self, applied: _Optional[bool] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., sum: _Optional[int] = ...) -> None: ...

class CompareAndSetResult(_message.Message):
    __slots__ = ("applied", "version")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    version: _types_pb2.Version
    def __init__(self, applied: _Optional[bool] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ...) -> None: ...

class ScanResult(_message.Message):
    __slots__ = ("rows", "resume", "aggregate", "skipped", "bytes_read", "folded_to", "incomparable", "warnings", "snapshot", "marks", "pin")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    AGGREGATE_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    BYTES_READ_FIELD_NUMBER: _ClassVar[int]
    FOLDED_TO_FIELD_NUMBER: _ClassVar[int]
    INCOMPARABLE_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    MARKS_FIELD_NUMBER: _ClassVar[int]
    PIN_FIELD_NUMBER: _ClassVar[int]
    rows: _containers.RepeatedCompositeFieldContainer[Row]
    resume: bytes
    aggregate: Aggregate
    skipped: int
    bytes_read: int
    folded_to: int
    incomparable: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    snapshot: bool
    marks: _containers.RepeatedCompositeFieldContainer[SpanMark]
    pin: bytes
    def __init__(self, rows: _Optional[_Iterable[_Union[Row, _Mapping]]] = ..., resume: _Optional[bytes] = ..., aggregate: _Optional[_Union[Aggregate, _Mapping]] = ..., skipped: _Optional[int] = ..., bytes_read: _Optional[int] = ..., folded_to: _Optional[int] = ..., incomparable: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ..., snapshot: _Optional[bool] = ..., marks: _Optional[_Iterable[_Union[SpanMark, _Mapping]]] = ..., pin: _Optional[bytes] = ...) -> None: ...

class Aggregate(_message.Message):
    __slots__ = ("count", "sum", "min", "max", "top")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    TOP_FIELD_NUMBER: _ClassVar[int]
    count: int
    sum: Number
    min: Number
    max: Number
    top: _containers.RepeatedCompositeFieldContainer[Ranked]
    def __init__(self, count: _Optional[int] = ..., sum: _Optional[_Union[Number, _Mapping]] = ..., min: _Optional[_Union[Number, _Mapping]] = ..., max: _Optional[_Union[Number, _Mapping]] = ..., top: _Optional[_Iterable[_Union[Ranked, _Mapping]]] = ...) -> None: ...

class Number(_message.Message):
    __slots__ = ("integer", "real")
    INTEGER_FIELD_NUMBER: _ClassVar[int]
    REAL_FIELD_NUMBER: _ClassVar[int]
    integer: str
    real: float
    def __init__(self, integer: _Optional[str] = ..., real: _Optional[float] = ...) -> None: ...

class Ranked(_message.Message):
    __slots__ = ("key", "number")
    KEY_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    number: Number
    def __init__(self, key: _Optional[bytes] = ..., number: _Optional[_Union[Number, _Mapping]] = ...) -> None: ...

class Row(_message.Message):
    __slots__ = ("key", "value", "version", "typed", "expiry")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TYPED_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    version: _types_pb2.Version
    typed: TypedValue
    expiry: Expiry
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., typed: _Optional[_Union[TypedValue, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("keyspace", "start", "end", "level", "position", "initial", "barrier", "token", "report_progress", "pass_stuck_transactions", "every_change", "since_ms", "deleted_after")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    INITIAL_FIELD_NUMBER: _ClassVar[int]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_PROGRESS_FIELD_NUMBER: _ClassVar[int]
    PASS_STUCK_TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    EVERY_CHANGE_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    DELETED_AFTER_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    start: bytes
    end: bytes
    level: _types_pb2.Level
    position: bytes
    initial: bool
    barrier: bool
    token: bytes
    report_progress: bool
    pass_stuck_transactions: bool
    every_change: bool
    since_ms: int
    deleted_after: int
    def __init__(self, keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., level: _Optional[_Union[_types_pb2.Level, str]] = ..., position: _Optional[bytes] = ..., initial: _Optional[bool] = ..., barrier: _Optional[bool] = ..., token: _Optional[bytes] = ..., report_progress: _Optional[bool] = ..., pass_stuck_transactions: _Optional[bool] = ..., every_change: _Optional[bool] = ..., since_ms: _Optional[int] = ..., deleted_after: _Optional[int] = ...) -> None: ...

class WatchFrame(_message.Message):
    __slots__ = ("events", "position", "position_continues", "token", "caught_up", "stalled", "complete_to", "merged_to", "part", "last_part", "passed")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    POSITION_CONTINUES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    CAUGHT_UP_FIELD_NUMBER: _ClassVar[int]
    STALLED_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_TO_FIELD_NUMBER: _ClassVar[int]
    MERGED_TO_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    LAST_PART_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[Event]
    position: bytes
    position_continues: bool
    token: bytes
    caught_up: bool
    stalled: _containers.RepeatedCompositeFieldContainer[Span]
    complete_to: int
    merged_to: int
    part: bytes
    last_part: bool
    passed: _containers.RepeatedCompositeFieldContainer[PassedTransaction]
    def __init__(self, events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., position: _Optional[bytes] = ..., position_continues: _Optional[bool] = ..., token: _Optional[bytes] = ..., caught_up: _Optional[bool] = ..., stalled: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., complete_to: _Optional[int] = ..., merged_to: _Optional[int] = ..., part: _Optional[bytes] = ..., last_part: _Optional[bool] = ..., passed: _Optional[_Iterable[_Union[PassedTransaction, _Mapping]]] = ...) -> None: ...

class PassedTransaction(_message.Message):
    __slots__ = ("id", "keyspace_ids", "locked", "writes")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_IDS_FIELD_NUMBER: _ClassVar[int]
    LOCKED_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    id: str
    keyspace_ids: _containers.RepeatedScalarFieldContainer[int]
    locked: _containers.RepeatedScalarFieldContainer[int]
    writes: bool
    def __init__(self, id: _Optional[str] = ..., keyspace_ids: _Optional[_Iterable[int]] = ..., locked: _Optional[_Iterable[int]] = ..., writes: _Optional[bool] = ...) -> None: ...

class Span(_message.Message):
    __slots__ = ("start", "end")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    end: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ("kind", "key", "end", "value", "typed", "version", "expiry", "changed", "merged", "detail")
    KIND_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TYPED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    MERGED_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    kind: EventKind
    key: bytes
    end: bytes
    value: bytes
    typed: TypedValue
    version: _types_pb2.Version
    expiry: Expiry
    changed: int
    merged: bool
    detail: ChangeDetail
    def __init__(self, kind: _Optional[_Union[EventKind, str]] = ..., key: _Optional[bytes] = ..., end: _Optional[bytes] = ..., value: _Optional[bytes] = ..., typed: _Optional[_Union[TypedValue, _Mapping]] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ..., changed: _Optional[int] = ..., merged: _Optional[bool] = ..., detail: _Optional[_Union[ChangeDetail, _Mapping]] = ...) -> None: ...

class ChangeDetail(_message.Message):
    __slots__ = ("old", "partial", "index")
    OLD_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    old: OldValue
    partial: bool
    index: int
    def __init__(self, old: _Optional[_Union[OldValue, _Mapping]] = ..., partial: _Optional[bool] = ..., index: _Optional[int] = ...) -> None: ...

class OldValue(_message.Message):
    __slots__ = ("value", "typed", "version", "expiry")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TYPED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    typed: TypedValue
    version: _types_pb2.Version
    expiry: Expiry
    def __init__(self, value: _Optional[bytes] = ..., typed: _Optional[_Union[TypedValue, _Mapping]] = ..., version: _Optional[_Union[_types_pb2.Version, _Mapping]] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ...) -> None: ...

class BatchRequest(_message.Message):
    __slots__ = ("commands",)
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    def __init__(self, commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ...) -> None: ...

class BatchReply(_message.Message):
    __slots__ = ("replies",)
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    replies: _containers.RepeatedCompositeFieldContainer[Reply]
    def __init__(self, replies: _Optional[_Iterable[_Union[Reply, _Mapping]]] = ...) -> None: ...

class CommandFrame(_message.Message):
    __slots__ = ("commands", "report_progress")
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    REPORT_PROGRESS_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    report_progress: bool
    def __init__(self, commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ..., report_progress: _Optional[bool] = ...) -> None: ...

class ReplyFrame(_message.Message):
    __slots__ = ("replies", "frames_read", "part", "last_part")
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    FRAMES_READ_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    LAST_PART_FIELD_NUMBER: _ClassVar[int]
    replies: _containers.RepeatedCompositeFieldContainer[Reply]
    frames_read: int
    part: bytes
    last_part: bool
    def __init__(self, replies: _Optional[_Iterable[_Union[Reply, _Mapping]]] = ..., frames_read: _Optional[int] = ..., part: _Optional[bytes] = ..., last_part: _Optional[bool] = ...) -> None: ...

class HelloRequest(_message.Message):
    __slots__ = ("region",)
    REGION_FIELD_NUMBER: _ClassVar[int]
    region: str
    def __init__(self, region: _Optional[str] = ...) -> None: ...

class HelloReply(_message.Message):
    __slots__ = ("cluster_id", "cluster_incarnation", "node", "region", "zone", "clock", "version", "not_serving", "feature_level", "session_slots", "reachable_neighbours")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NOT_SERVING_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    SESSION_SLOTS_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_NEIGHBOURS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: bytes
    cluster_incarnation: int
    node: int
    region: str
    zone: str
    clock: int
    version: str
    not_serving: str
    feature_level: int
    session_slots: int
    reachable_neighbours: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, cluster_id: _Optional[bytes] = ..., cluster_incarnation: _Optional[int] = ..., node: _Optional[int] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ..., clock: _Optional[int] = ..., version: _Optional[str] = ..., not_serving: _Optional[str] = ..., feature_level: _Optional[int] = ..., session_slots: _Optional[int] = ..., reachable_neighbours: _Optional[_Iterable[int]] = ...) -> None: ...

class LocateRequest(_message.Message):
    __slots__ = ("keyspace", "start", "end", "region", "limit")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    start: bytes
    end: bytes
    region: str
    limit: int
    def __init__(self, keyspace: _Optional[str] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., region: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class LocateReply(_message.Message):
    __slots__ = ("keyspace_id", "default_level", "ranges", "nodes", "version")
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    keyspace_id: int
    default_level: _types_pb2.Level
    ranges: _containers.RepeatedCompositeFieldContainer[RangeLocation]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeLocation]
    version: int
    def __init__(self, keyspace_id: _Optional[int] = ..., default_level: _Optional[_Union[_types_pb2.Level, str]] = ..., ranges: _Optional[_Iterable[_Union[RangeLocation, _Mapping]]] = ..., nodes: _Optional[_Iterable[_Union[NodeLocation, _Mapping]]] = ..., version: _Optional[int] = ...) -> None: ...

class RangeLocation(_message.Message):
    __slots__ = ("range_id", "epoch", "start", "end", "nodes", "leader", "relays")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    RELAYS_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    epoch: int
    start: bytes
    end: bytes
    nodes: _containers.RepeatedScalarFieldContainer[int]
    leader: int
    relays: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, range_id: _Optional[int] = ..., epoch: _Optional[int] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ..., nodes: _Optional[_Iterable[int]] = ..., leader: _Optional[int] = ..., relays: _Optional[_Iterable[int]] = ...) -> None: ...

class NodeLocation(_message.Message):
    __slots__ = ("node", "address", "region", "zone")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    node: int
    address: str
    region: str
    zone: str
    def __init__(self, node: _Optional[int] = ..., address: _Optional[str] = ..., region: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...
