"""The end of part L: an abort that was asked for gives clients the engine's partial text, and no request begins again."""

import uuid
from contextlib import suppress

from scripted_answers import is_beginning, is_whole
from stalls import post
from stops_clients import KINDS, Clients, Request, await_ends
from stops_fleet import PATIENCE, SLOTS, Faults, TargetAndSpare

from harness.checks import want


def judge_aborted(request: Request, begun: bool) -> str | None:
    """Returns what is wrong with a request that was aborted, or None."""
    if request.backend == "spare":
        return "started again"
    if is_whole(request.text):
        return "not aborted"
    if request.error:
        return "failed"
    if not is_beginning(request.text) or bool(request.text) != begun:
        return "with a wrong text"
    if request.tokens != len(request.text.split()):
        return "with another length than the engine's"
    # vLLM names no abort in messages, nor in a stream that has no text.
    named = request.kind.api != "messages" and (begun or not request.kind.stream)
    if named and request.reason != "abort":
        return "without the reason abort"
    return None


def await_aborted(requests: list[Request]) -> None:
    """A request that stays open is judged later, by how it ends once its answer may finish."""
    with suppress(AssertionError):
        await_ends(requests, PATIENCE / 2)


def command_url(fleet: TargetAndSpare, through_gateway: bool) -> str:
    return f"http://{fleet.trusted}" if through_gateway else fleet.target.url


def check_abort_of_all(fleet: TargetAndSpare, path: str, through_gateway: bool) -> str:
    """Sends /abort_requests or /pause while requests run and wait on the target."""
    prompt = fleet.endless_prompt()
    fleet.use_spare(False)
    begun = fleet.send(prompt, 2 * KINDS)
    fleet.await_begun(begun)
    waiting = fleet.send(prompt)
    fleet.await_load(SLOTS, len(waiting))
    fleet.use_spare(True)

    url = command_url(fleet, through_gateway)
    try:
        post(url + path, {})
        await_aborted(begun + waiting)
    finally:
        if path == "/pause":
            post(url + "/resume")
    fleet.finish_answers(prompt)
    await_ends(begun + waiting, PATIENCE)

    faults = Faults()
    for request in begun + waiting:
        faults.add(judge_aborted(request, request in begun), request)
    figure = f"{len(begun)} begun and {len(waiting)} waiting requests"
    faults.want_none(figure)
    want(fleet.retries() == 0, fleet.retries(), "requests were started again")
    return f"{figure} ended with the engine's text; 0 started again"


def abort_id(request: Request, through_gateway: bool) -> str:
    """Returns the id of the answer to a request with a request_id in its body. vLLM itself wants a completion's prompt number too."""
    if request.kind.api == "chat":
        return f"chatcmpl-{request.request_id}"
    return f"cmpl-{request.request_id}" + ("" if through_gateway else "-0")


def check_abort_by_id(fleet: TargetAndSpare, path: str, through_gateway: bool) -> str:
    """Aborts half of a trusted client's requests by the ids in their bodies. Messages have no such member."""
    prompt = fleet.endless_prompt()
    clients = Clients(f"http://{fleet.trusted}")
    kinds = [kind for kind in KINDS if kind.api != "messages"]
    fleet.use_spare(False)
    named = [Request(clients, kind, prompt, uuid.uuid4().hex) for kind in kinds]
    others = [Request(clients, kind, prompt, uuid.uuid4().hex) for kind in kinds]
    fleet.await_begun(named + others)
    fleet.use_spare(True)

    body = {"request_ids": [abort_id(request, through_gateway) for request in named]}
    post(command_url(fleet, through_gateway) + path, body)
    await_aborted(named)
    want(all(r.is_alive() for r in others), "a request that was not named has ended")
    fleet.finish_answers(prompt)
    await_ends(named + others, PATIENCE)

    faults = Faults()
    for request in named:
        faults.add(judge_aborted(request, begun=True), request)
    for request in others:
        if request.error or not is_whole(request.text):
            faults.add("not named and not whole", request)
    figure = f"{len(named)} named requests"
    faults.want_none(figure)
    want(fleet.retries() == 0, fleet.retries(), "requests were started again")
    return f"{figure} ended with the engine's text; 0 started again; {len(others)} others whole"
