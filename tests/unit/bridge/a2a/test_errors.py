"""Classification of errors as definite rejections or not, for each row of the module's table."""

import pytest

from corral.bridge.a2a import errors
from corral.bridge.a2a.errors import Fault, Kind

REFUSED = [-32700, -32600, -32601, -32602, -32003, -32004, -32005, -32008, -32009]


@pytest.mark.parametrize("code", REFUSED)
def test_documented_refusals_are_definite(code):
    assert errors.classify_rpc_error(code).kind is Kind.REFUSED


@pytest.mark.parametrize("code", [-32603, -32006, -32007, -32000, -32099, 0, 1, 500, -(10**40)])
def test_all_other_codes_are_ambiguous(code):
    assert errors.classify_rpc_error(code).kind is Kind.AMBIGUOUS


def test_refusals_about_a_task():
    assert errors.classify_rpc_error(-32001) == Fault(Kind.GONE, "a2a_rpc_task_not_found")
    assert errors.classify_rpc_error(-32002).kind is Kind.NOT_CANCELABLE


def test_a_full_agent_counts_as_not_sent():
    """By code and reason together: another server may use the code for something else."""
    assert errors.classify_rpc_error(-32050, "tasks_full") == Fault(
        Kind.NEVER_LEFT, "a2a_rpc_tasks_full"
    )
    assert errors.classify_rpc_error(-32050).kind is Kind.AMBIGUOUS
    assert errors.classify_rpc_error(-32050, "other").kind is Kind.AMBIGUOUS
    assert errors.classify_rpc_error(-32603, "tasks_full").kind is Kind.AMBIGUOUS


def test_statuses():
    faults = {status: errors.classify_status(status) for status in range(100, 600)}
    assert all(fault.code == f"a2a_http_{status}" for status, fault in faults.items())
    of_kind = {kind: {code for code in faults if faults[code].kind is kind} for kind in Kind}
    assert of_kind[Kind.AUTH] == {401, 403}
    assert of_kind[Kind.REFUSED] == {404, 405, 413, 415, 422}
    assert len(of_kind[Kind.AMBIGUOUS]) == len(faults) - 7


def test_the_body_does_not_override_a_server_error():
    assert not any(errors.body_decides(status) for status in (401, 403, 408, 429, 500, 503, 599))
    assert all(errors.body_decides(status) for status in (200, 400, 404, 422))
