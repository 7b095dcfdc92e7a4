"""Errors that map to JSON-RPC errors. Each subclass means that the request had no effect."""

from typing import ClassVar

from corral.core.errors import CorralError


class GatewayError(CorralError):
    """Base: `rpc_code` is the JSON-RPC code that the client gets."""

    code: ClassVar[str] = "gateway_internal"
    rpc_code: ClassVar[int] = -32603


class ParseError(GatewayError):
    code: ClassVar[str] = "parse_error"
    rpc_code: ClassVar[int] = -32700


class InvalidRequestError(GatewayError):
    code: ClassVar[str] = "invalid_request"
    rpc_code: ClassVar[int] = -32600


class MethodNotFoundError(GatewayError):
    code: ClassVar[str] = "method_not_found"
    rpc_code: ClassVar[int] = -32601


class InvalidParamsError(GatewayError):
    code: ClassVar[str] = "invalid_params"
    rpc_code: ClassVar[int] = -32602


class MessageConflictError(InvalidParamsError):
    """The message id was used for another message of this client."""

    code: ClassVar[str] = "message_conflict"


class AttachmentsTooLargeError(InvalidParamsError):
    code: ClassVar[str] = "attachments_too_large"


class TaskNotFoundError(GatewayError):
    code: ClassVar[str] = "task_not_found"
    rpc_code: ClassVar[int] = -32001


class TaskNotCancelableError(GatewayError):
    code: ClassVar[str] = "task_not_cancelable"
    rpc_code: ClassVar[int] = -32002


class PushUnsupportedError(GatewayError):
    code: ClassVar[str] = "push_unsupported"
    rpc_code: ClassVar[int] = -32003


class ExtendedCardError(GatewayError):
    """The card declares no extended card, so A2A treats the call as an unsupported operation."""

    code: ClassVar[str] = "no_extended_card"
    rpc_code: ClassVar[int] = -32004


class UnsupportedOperationError(GatewayError):
    code: ClassVar[str] = "unsupported_operation"
    rpc_code: ClassVar[int] = -32004


class QuestionExpiredError(UnsupportedOperationError):
    """The message answers a question that is no longer open."""

    code: ClassVar[str] = "question_expired"


class NotTheAskerError(UnsupportedOperationError):
    """Someone other than the user who made the request tried to answer an approval."""

    code: ClassVar[str] = "not_the_asker"


class ContentTypeError(GatewayError):
    code: ClassVar[str] = "content_type_unsupported"
    rpc_code: ClassVar[int] = -32005


class VersionError(GatewayError):
    code: ClassVar[str] = "version_unsupported"
    rpc_code: ClassVar[int] = -32009


class TasksFullError(GatewayError):
    """A task limit is reached. The client can retry later."""

    code: ClassVar[str] = "tasks_full"
    rpc_code: ClassVar[int] = -32050
