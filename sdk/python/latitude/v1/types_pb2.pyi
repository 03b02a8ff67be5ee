from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Level(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LEVEL_UNSPECIFIED: _ClassVar[Level]
    LEVEL_STRICT: _ClassVar[Level]
    LEVEL_SEQUENTIAL: _ClassVar[Level]
    LEVEL_CAUSAL: _ClassVar[Level]
    LEVEL_EVENTUAL: _ClassVar[Level]

class ReceiptDetail(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RECEIPT_DETAIL_UNSPECIFIED: _ClassVar[ReceiptDetail]
    RECEIPT_DETAIL_NONE: _ClassVar[ReceiptDetail]
    RECEIPT_DETAIL_SHORT: _ClassVar[ReceiptDetail]
    RECEIPT_DETAIL_FULL: _ClassVar[ReceiptDetail]

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_LEADER: _ClassVar[Role]
    ROLE_FOLLOWER: _ClassVar[Role]
    ROLE_LEARNER: _ClassVar[Role]

class Proof(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PROOF_UNSPECIFIED: _ClassVar[Proof]
    PROOF_COMMITTED: _ClassVar[Proof]
    PROOF_READ_INDEX: _ClassVar[Proof]
    PROOF_LEASE: _ClassVar[Proof]
    PROOF_CLOSED_TIME: _ClassVar[Proof]
    PROOF_WATERMARKS: _ClassVar[Proof]
    PROOF_DURABLE: _ClassVar[Proof]

class Duplicate(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DUPLICATE_UNSPECIFIED: _ClassVar[Duplicate]
    DUPLICATE_NO: _ClassVar[Duplicate]
    DUPLICATE_YES: _ClassVar[Duplicate]
    DUPLICATE_UNKNOWN: _ClassVar[Duplicate]

class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OUTCOME_UNSPECIFIED: _ClassVar[Outcome]
    OUTCOME_NOT_APPLIED: _ClassVar[Outcome]
    OUTCOME_UNKNOWN: _ClassVar[Outcome]
LEVEL_UNSPECIFIED: Level
LEVEL_STRICT: Level
LEVEL_SEQUENTIAL: Level
LEVEL_CAUSAL: Level
LEVEL_EVENTUAL: Level
RECEIPT_DETAIL_UNSPECIFIED: ReceiptDetail
RECEIPT_DETAIL_NONE: ReceiptDetail
RECEIPT_DETAIL_SHORT: ReceiptDetail
RECEIPT_DETAIL_FULL: ReceiptDetail
ROLE_UNSPECIFIED: Role
ROLE_LEADER: Role
ROLE_FOLLOWER: Role
ROLE_LEARNER: Role
PROOF_UNSPECIFIED: Proof
PROOF_COMMITTED: Proof
PROOF_READ_INDEX: Proof
PROOF_LEASE: Proof
PROOF_CLOSED_TIME: Proof
PROOF_WATERMARKS: Proof
PROOF_DURABLE: Proof
DUPLICATE_UNSPECIFIED: Duplicate
DUPLICATE_NO: Duplicate
DUPLICATE_YES: Duplicate
DUPLICATE_UNKNOWN: Duplicate
OUTCOME_UNSPECIFIED: Outcome
OUTCOME_NOT_APPLIED: Outcome
OUTCOME_UNKNOWN: Outcome

class OperationId(_message.Message):
    __slots__ = ("birth", "client", "sequence", "answered_below")
    BIRTH_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_BELOW_FIELD_NUMBER: _ClassVar[int]
    birth: int
    client: bytes
    sequence: int
    answered_below: int
    def __init__(self, birth: _Optional[int] = ..., client: _Optional[bytes] = ..., sequence: _Optional[int] = ..., answered_below: _Optional[int] = ...) -> None: ...

class Version(_message.Message):
    __slots__ = ("time", "node", "client", "sequence")
    TIME_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    time: int
    node: int
    client: bytes
    sequence: int
    def __init__(self, time: _Optional[int] = ..., node: _Optional[int] = ..., client: _Optional[bytes] = ..., sequence: _Optional[int] = ...) -> None: ...

class LogPosition(_message.Message):
    __slots__ = ("term", "index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class Receipt(_message.Message):
    __slots__ = ("level_asked", "level_given", "node", "region", "role", "range_id", "range_epoch", "keyspace_id", "version", "log", "as_of", "proof", "duplicate", "durable_on", "retry_safe", "staleness_ms", "covers_session", "not_closed", "server_us", "fallback_reason", "closed", "unfolded", "capped", "superseded", "changed", "stages")
    LEVEL_ASKED_FIELD_NUMBER: _ClassVar[int]
    LEVEL_GIVEN_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    RANGE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    AS_OF_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    DURABLE_ON_FIELD_NUMBER: _ClassVar[int]
    RETRY_SAFE_FIELD_NUMBER: _ClassVar[int]
    STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    COVERS_SESSION_FIELD_NUMBER: _ClassVar[int]
    NOT_CLOSED_FIELD_NUMBER: _ClassVar[int]
    SERVER_US_FIELD_NUMBER: _ClassVar[int]
    FALLBACK_REASON_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    UNFOLDED_FIELD_NUMBER: _ClassVar[int]
    CAPPED_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    STAGES_FIELD_NUMBER: _ClassVar[int]
    level_asked: Level
    level_given: Level
    node: int
    region: str
    role: Role
    range_id: int
    range_epoch: int
    keyspace_id: int
    version: Version
    log: LogPosition
    as_of: int
    proof: Proof
    duplicate: Duplicate
    durable_on: _containers.RepeatedScalarFieldContainer[int]
    retry_safe: bool
    staleness_ms: int
    covers_session: bool
    not_closed: bool
    server_us: int
    fallback_reason: str
    closed: int
    unfolded: _containers.RepeatedCompositeFieldContainer[Unfolded]
    capped: _containers.RepeatedCompositeFieldContainer[Capped]
    superseded: bool
    changed: int
    stages: Stages
    def __init__(self, level_asked: _Optional[_Union[Level, str]] = ..., level_given: _Optional[_Union[Level, str]] = ..., node: _Optional[int] = ..., region: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., range_id: _Optional[int] = ..., range_epoch: _Optional[int] = ..., keyspace_id: _Optional[int] = ..., version: _Optional[_Union[Version, _Mapping]] = ..., log: _Optional[_Union[LogPosition, _Mapping]] = ..., as_of: _Optional[int] = ..., proof: _Optional[_Union[Proof, str]] = ..., duplicate: _Optional[_Union[Duplicate, str]] = ..., durable_on: _Optional[_Iterable[int]] = ..., retry_safe: _Optional[bool] = ..., staleness_ms: _Optional[int] = ..., covers_session: _Optional[bool] = ..., not_closed: _Optional[bool] = ..., server_us: _Optional[int] = ..., fallback_reason: _Optional[str] = ..., closed: _Optional[int] = ..., unfolded: _Optional[_Iterable[_Union[Unfolded, _Mapping]]] = ..., capped: _Optional[_Iterable[_Union[Capped, _Mapping]]] = ..., superseded: _Optional[bool] = ..., changed: _Optional[int] = ..., stages: _Optional[_Union[Stages, _Mapping]] = ...) -> None: ...

class Stages(_message.Message):
    __slots__ = ("queue_us", "forward_us", "dependency_us", "quorum_us", "sync_us", "apply_us", "disk_us", "other_us")
    QUEUE_US_FIELD_NUMBER: _ClassVar[int]
    FORWARD_US_FIELD_NUMBER: _ClassVar[int]
    DEPENDENCY_US_FIELD_NUMBER: _ClassVar[int]
    QUORUM_US_FIELD_NUMBER: _ClassVar[int]
    SYNC_US_FIELD_NUMBER: _ClassVar[int]
    APPLY_US_FIELD_NUMBER: _ClassVar[int]
    DISK_US_FIELD_NUMBER: _ClassVar[int]
    OTHER_US_FIELD_NUMBER: _ClassVar[int]
    queue_us: int
    forward_us: int
    dependency_us: int
    quorum_us: int
    sync_us: int
    apply_us: int
    disk_us: int
    other_us: int
    def __init__(self, queue_us: _Optional[int] = ..., forward_us: _Optional[int] = ..., dependency_us: _Optional[int] = ..., quorum_us: _Optional[int] = ..., sync_us: _Optional[int] = ..., apply_us: _Optional[int] = ..., disk_us: _Optional[int] = ..., other_us: _Optional[int] = ...) -> None: ...

class Capped(_message.Message):
    __slots__ = ("node", "last")
    NODE_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    node: int
    last: int
    def __init__(self, node: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class Unfolded(_message.Message):
    __slots__ = ("node", "count", "highest")
    NODE_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_FIELD_NUMBER: _ClassVar[int]
    node: int
    count: int
    highest: int
    def __init__(self, node: _Optional[int] = ..., count: _Optional[int] = ..., highest: _Optional[int] = ...) -> None: ...

class LeaderHint(_message.Message):
    __slots__ = ("range_id", "node")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    node: int
    def __init__(self, range_id: _Optional[int] = ..., node: _Optional[int] = ...) -> None: ...

class MissingQuorum(_message.Message):
    __slots__ = ("range_id", "needed", "silent_nodes")
    RANGE_ID_FIELD_NUMBER: _ClassVar[int]
    NEEDED_FIELD_NUMBER: _ClassVar[int]
    SILENT_NODES_FIELD_NUMBER: _ClassVar[int]
    range_id: int
    needed: int
    silent_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, range_id: _Optional[int] = ..., needed: _Optional[int] = ..., silent_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("code", "reason", "message", "outcome", "retry_after_ms", "leader", "missing_quorum", "keyspace_full", "has_remedy")
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    MISSING_QUORUM_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FULL_FIELD_NUMBER: _ClassVar[int]
    HAS_REMEDY_FIELD_NUMBER: _ClassVar[int]
    code: int
    reason: str
    message: str
    outcome: Outcome
    retry_after_ms: int
    leader: LeaderHint
    missing_quorum: MissingQuorum
    keyspace_full: bool
    has_remedy: bool
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[str] = ..., message: _Optional[str] = ..., outcome: _Optional[_Union[Outcome, str]] = ..., retry_after_ms: _Optional[int] = ..., leader: _Optional[_Union[LeaderHint, _Mapping]] = ..., missing_quorum: _Optional[_Union[MissingQuorum, _Mapping]] = ..., keyspace_full: _Optional[bool] = ..., has_remedy: _Optional[bool] = ...) -> None: ...

class Rate(_message.Message):
    __slots__ = ("count", "period_ms", "burst")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    BURST_FIELD_NUMBER: _ClassVar[int]
    count: int
    period_ms: int
    burst: int
    def __init__(self, count: _Optional[int] = ..., period_ms: _Optional[int] = ..., burst: _Optional[int] = ...) -> None: ...
