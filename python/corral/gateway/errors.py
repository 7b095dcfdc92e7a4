"""Errors that map to JSON-RPC errors. Each subclass means that the request had no effect."""

from typing import ClassVar

from corral.core.errors import CorralError


class GatewayError(CorralError):
    """Base: `rpc_code` is the JSON-RPC code that the client gets."""

    code: ClassVar[str] = "gateway_internal"
    rpc_code: ClassVar[int] = -32603


class ParseError(GatewayError):
    """The body is not valid JSON."""

    code: ClassVar[str] = "parse_error"
    rpc_code: ClassVar[int] = -32700


class InvalidRequestError(GatewayError):
    """The body is not a JSON-RPC 2.0 request with a method and an id."""

    code: ClassVar[str] = "invalid_request"
    rpc_code: ClassVar[int] = -32600


class MethodNotFoundError(GatewayError):
    """The gateway has no method of that name."""

    code: ClassVar[str] = "method_not_found"
    rpc_code: ClassVar[int] = -32601


class InvalidParamsError(GatewayError):
    """A parameter is missing or invalid. A blank message is invalid too."""

    code: ClassVar[str] = "invalid_params"
    rpc_code: ClassVar[int] = -32602


class MessageConflictError(InvalidParamsError):
    """The message id was used for another message of this client."""

    code: ClassVar[str] = "message_conflict"


class AttachmentsTooLargeError(InvalidParamsError):
    """The message has too many attachments, or they exceed `GATEWAY_ATTACHMENTS_MAX_BYTES`."""

    code: ClassVar[str] = "attachments_too_large"


class TaskNotFoundError(GatewayError):
    """There is no such task, or it belongs to another client."""

    code: ClassVar[str] = "task_not_found"
    rpc_code: ClassVar[int] = -32001


class TaskNotCancelableError(GatewayError):
    """The task has already finished."""

    code: ClassVar[str] = "task_not_cancelable"
    rpc_code: ClassVar[int] = -32002


class PushUnsupportedError(GatewayError):
    """The gateway sends no push notifications."""

    code: ClassVar[str] = "push_unsupported"
    rpc_code: ClassVar[int] = -32003


class ExtendedCardError(GatewayError):
    """The card declares no extended card, so A2A treats the call as an unsupported operation."""

    code: ClassVar[str] = "no_extended_card"
    rpc_code: ClassVar[int] = -32004


class UnsupportedOperationError(GatewayError):
    """The task's state does not allow this, such as an answer when it has no question."""

    code: ClassVar[str] = "unsupported_operation"
    rpc_code: ClassVar[int] = -32004


class QuestionExpiredError(UnsupportedOperationError):
    """The message answers a question that is no longer open."""

    code: ClassVar[str] = "question_expired"


class NotTheAskerError(UnsupportedOperationError):
    """Someone other than the user who made the request tried to answer an approval."""

    code: ClassVar[str] = "not_the_asker"


class ContentTypeError(GatewayError):
    """The body's content type is not JSON, or a part is of a kind that is not accepted."""

    code: ClassVar[str] = "content_type_unsupported"
    rpc_code: ClassVar[int] = -32005


class VersionError(GatewayError):
    """The A2A version is neither 1.0 nor 0.3, or the method belongs to the other one."""

    code: ClassVar[str] = "version_unsupported"
    rpc_code: ClassVar[int] = -32009


class TasksFullError(GatewayError):
    """A task limit is reached. The client can retry later."""

    code: ClassVar[str] = "tasks_full"
    rpc_code: ClassVar[int] = -32050
