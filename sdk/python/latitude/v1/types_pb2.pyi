from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor
DUPLICATE_NO: Duplicate
DUPLICATE_UNKNOWN: Duplicate
DUPLICATE_UNSPECIFIED: Duplicate
DUPLICATE_YES: Duplicate
LEVEL_CAUSAL: Level
LEVEL_EVENTUAL: Level
LEVEL_SEQUENTIAL: Level
LEVEL_STRICT: Level
LEVEL_UNSPECIFIED: Level
OUTCOME_NOT_APPLIED: Outcome
OUTCOME_UNKNOWN: Outcome
OUTCOME_UNSPECIFIED: Outcome
PROOF_CLOSED_TIME: Proof
PROOF_COMMITTED: Proof
PROOF_DURABLE: Proof
PROOF_LEASE: Proof
PROOF_READ_INDEX: Proof
PROOF_UNSPECIFIED: Proof
PROOF_WATERMARKS: Proof
RECEIPT_DETAIL_FULL: ReceiptDetail
RECEIPT_DETAIL_NONE: ReceiptDetail
RECEIPT_DETAIL_SHORT: ReceiptDetail
RECEIPT_DETAIL_UNSPECIFIED: ReceiptDetail
ROLE_FOLLOWER: Role
ROLE_LEADER: Role
ROLE_LEARNER: Role
ROLE_UNSPECIFIED: Role

class Capped(_message.Message):
    __slots__ = ["last", "node"]
    LAST_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    last: int
    node: int
    def __init__(self, node: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ["code", "leader", "message", "missing_quorum", "outcome", "reason", "retry_after_ms"]
    CODE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    MISSING_QUORUM_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    code: int
    leader: LeaderHint
    message: str
    missing_quorum: MissingQuorum
    outcome: Outcome
    reason: str
    retry_after_ms: int
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[str] = ..., message: _Optional[str] = ..., outcome: _Optional[_Union[Outcome, str]] = ..., retry_after_ms: _Optional[int] = ..., leader: _Optional[_Union[LeaderHint, _Mapping]] = ..., missing_quorum: _Optional[_Union[MissingQuorum, _Mapping]] = ...) -> None: ...

class LeaderHint(_message.Message):
    __slots__ = ["node", "range_id"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    node: int
    range_id: int
    def __init__(self, range_id: _Optional[int] = ..., node: _Optional[int] = ...) -> None: ...

class LogPosition(_message.Message):
    __slots__ = ["index", "term"]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class MissingQuorum(_message.Message):
    __slots__ = ["needed", "range_id", "silent_nodes"]
    NEEDED_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    SILENT_NODES_FIELD_NUMBER: _ClassVar[int]
    needed: int
    range_id: int
    silent_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, range_id: _Optional[int] = ..., needed: _Optional[int] = ..., silent_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class OperationId(_message.Message):
    __slots__ = ["answered_below", "birth", "client", "sequence"]
    ANSWERED_BELOW_FIELD_NUMBER: _ClassVar[int]
    BIRTH_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    answered_below: int
    birth: int
    client: bytes
    sequence: int
    def __init__(self, birth: _Optional[int] = ..., client: _Optional[bytes] = ..., sequence: _Optional[int] = ..., answered_below: _Optional[int] = ...) -> None: ...

class Rate(_message.Message):
    __slots__ = ["burst", "count", "period_ms"]
    BURST_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    burst: int
    count: int
    period_ms: int
    def __init__(self, count: _Optional[int] = ..., period_ms: _Optional[int] = ..., burst: _Optional[int] = ...) -> None: ...

class Receipt(_message.Message):
    __slots__ = ["as_of", "capped", "changed", "closed", "covers_session", "duplicate", "durable_on", "fallback_reason", "keyspace_id", "level_asked", "level_given", "log", "node", "not_closed", "proof", "range_epoch", "range_id", "region", "retry_safe", "role", "server_us", "stages", "staleness_ms", "superseded", "unfolded", "version"]
    AS_OF_FIELD_NUMBER: _ClassVar[int]
    CAPPED_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    COVERS_SESSION_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    DURABLE_ON_FIELD_NUMBER: _ClassVar[int]
    FALLBACK_REASON_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    LEVEL_ASKED_FIELD_NUMBER: _ClassVar[int]
    LEVEL_GIVEN_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NOT_CLOSED_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    RANGE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    RETRY_SAFE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    SERVER_US_FIELD_NUMBER: _ClassVar[int]
    STAGES_FIELD_NUMBER: _ClassVar[int]
    STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    UNFOLDED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    as_of: int
    capped: _containers.RepeatedCompositeFieldContainer[Capped]
    changed: int
    closed: int
    covers_session: bool
    duplicate: Duplicate
    durable_on: _containers.RepeatedScalarFieldContainer[int]
    fallback_reason: str
    keyspace_id: int
    level_asked: Level
    level_given: Level
    log: LogPosition
    node: int
    not_closed: bool
    proof: Proof
    range_epoch: int
    range_id: int
    region: str
    retry_safe: bool
    role: Role
    server_us: int
    stages: Stages
    staleness_ms: int
    superseded: bool
    unfolded: _containers.RepeatedCompositeFieldContainer[Unfolded]
    version: Version
    def __init__(self, level_asked: _Optional[_Union[Level, str]] = ..., level_given: _Optional[_Union[Level, str]] = ..., node: _Optional[int] = ..., region: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., range_id: _Optional[int] = ..., range_epoch: _Optional[int] = ..., keyspace_id: _Optional[int] = ..., version: _Optional[_Union[Version, _Mapping]] = ..., log: _Optional[_Union[LogPosition, _Mapping]] = ..., as_of: _Optional[int] = ..., proof: _Optional[_Union[Proof, str]] = ..., duplicate: _Optional[_Union[Duplicate, str]] = ..., durable_on: _Optional[_Iterable[int]] = ..., retry_safe: bool = ..., staleness_ms: _Optional[int] = ..., covers_session: bool = ..., not_closed: bool = ..., server_us: _Optional[int] = ..., fallback_reason: _Optional[str] = ..., closed: _Optional[int] = ..., unfolded: _Optional[_Iterable[_Union[Unfolded, _Mapping]]] = ..., capped: _Optional[_Iterable[_Union[Capped, _Mapping]]] = ..., superseded: bool = ..., changed: _Optional[int] = ..., stages: _Optional[_Union[Stages, _Mapping]] = ...) -> None: ...

class Stages(_message.Message):
    __slots__ = ["apply_us", "dependency_us", "disk_us", "forward_us", "other_us", "queue_us", "quorum_us", "sync_us"]
    APPLY_US_FIELD_NUMBER: _ClassVar[int]
    DEPENDENCY_US_FIELD_NUMBER: _ClassVar[int]
    DISK_US_FIELD_NUMBER: _ClassVar[int]
    FORWARD_US_FIELD_NUMBER: _ClassVar[int]
    OTHER_US_FIELD_NUMBER: _ClassVar[int]
    QUEUE_US_FIELD_NUMBER: _ClassVar[int]
    QUORUM_US_FIELD_NUMBER: _ClassVar[int]
    SYNC_US_FIELD_NUMBER: _ClassVar[int]
    apply_us: int
    dependency_us: int
    disk_us: int
    forward_us: int
    other_us: int
    queue_us: int
    quorum_us: int
    sync_us: int
    def __init__(self, queue_us: _Optional[int] = ..., forward_us: _Optional[int] = ..., dependency_us: _Optional[int] = ..., quorum_us: _Optional[int] = ..., sync_us: _Optional[int] = ..., apply_us: _Optional[int] = ..., disk_us: _Optional[int] = ..., other_us: _Optional[int] = ...) -> None: ...

class Unfolded(_message.Message):
    __slots__ = ["count", "highest", "node"]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    count: int
    highest: int
    node: int
    def __init__(self, node: _Optional[int] = ..., count: _Optional[int] = ..., highest: _Optional[int] = ...) -> None: ...

class Version(_message.Message):
    __slots__ = ["client", "node", "sequence", "time"]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    client: bytes
    node: int
    sequence: int
    time: int
    def __init__(self, time: _Optional[int] = ..., node: _Optional[int] = ..., client: _Optional[bytes] = ..., sequence: _Optional[int] = ...) -> None: ...

class Level(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class ReceiptDetail(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Proof(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Duplicate(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
