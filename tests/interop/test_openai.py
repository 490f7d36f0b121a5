"""OpenAI's SDK, with its own retries, in front of gunicorn."""

import json

import openai
import pytest
from kit import WAIT_S
from upstream import is_replay, reply

EVENT_STREAM = {"Content-Type": "text/event-stream; charset=utf-8"}
EVENTS = [f"data: {data}\n\n".encode() for data in (json.dumps({"id": "one"}), json.dumps({"id": "two"}), "[DONE]")]


@pytest.fixture
def chat(proxy, gunicorn, responses, key):
    def create(settings="", stream=False, **options):
        client = openai.OpenAI(
            base_url=f"{proxy(gunicorn.url, settings)}/v1",
            http_client=http,
            **{"api_key": "sk-a", "timeout": WAIT_S / 3, **options},
        )
        messages = [{"role": "user", "content": "Hello"}]
        return client.chat.completions.create(
            model="test", messages=messages, stream=stream, extra_headers={"Idempotency-Key": key}
        )

    with openai.DefaultHttpxClient(event_hooks={"response": [responses.record]}) as http:
        yield create


def test_a_retry_after_a_client_timeout_gets_the_first_result(chat, gunicorn, responses):
    gunicorn.script(reply(hold=0))
    assert chat(timeout=1, max_retries=12).id == "first"
    assert responses.statuses[0] == 409
    assert len(gunicorn.calls) == 1


def test_wait_s_holds_a_duplicate_until_the_result_is_there(chat, gunicorn, responses, background):
    gunicorn.script(reply(hold=0))
    first = background(chat, "wait_s = 30")
    gunicorn.wait_for_call()
    duplicate = background(chat, "wait_s = 30")
    with pytest.raises(TimeoutError):
        duplicate.result(timeout=0.5)
    gunicorn.proceed()
    assert first.result().id == duplicate.result().id == "first"
    assert responses.statuses == [200, 200]


@pytest.mark.parametrize("settings", ["", 'errors = "stripe"'])
def test_an_unknown_outcome_ends_the_retries_with_a_readable_error(chat, gunicorn, responses, settings):
    gunicorn.script(reply(500))
    with pytest.raises(openai.ConflictError) as raised:
        chat(settings)
    assert raised.value.code == "outcome_indeterminate"
    assert responses.statuses == [500, 409]
    assert len(gunicorn.calls) == 1


def test_a_rate_limit_outside_release_holds_the_key(chat, gunicorn, responses):
    gunicorn.script(reply(429), reply())
    with pytest.raises(openai.ConflictError):
        chat()
    assert (responses.statuses, len(gunicorn.calls)) == ([429, 409], 1)


def test_an_upstream_that_asks_for_a_retry_gets_one_under_release(chat, gunicorn):
    gunicorn.script(reply(429), reply(409, headers={"X-Should-Retry": "true"}), reply(body={"id": "third"}))
    assert chat("release = [401, 409, 429]").id == "third"


@pytest.mark.parametrize("other", ["api_key", "organization", "project"])
def test_another_account_does_not_get_the_response(chat, gunicorn, responses, other):
    chat()
    with pytest.raises(openai.UnprocessableEntityError) as raised:
        chat(**{other: "b"})
    assert "credentials" in raised.value.body["detail"]
    assert responses.statuses == [200, 422]
    assert len(gunicorn.calls) == 1


def test_the_stripe_error_shape_puts_the_reason_into_the_exceptions_text(chat):
    chat('errors = "stripe"')
    with pytest.raises(openai.BadRequestError, match="different request"):
        chat('errors = "stripe"', stream=True)


@pytest.mark.parametrize("disconnects", [False, True])
def test_events_arrive_before_the_stream_ends_and_replay_in_full(chat, gunicorn, responses, disconnects):
    gunicorn.script(reply(headers=EVENT_STREAM, chunks=EVENTS, hold=1))
    with chat(stream=True, max_retries=0) as stream:
        assert next(stream).id == "one"
        if not disconnects:
            gunicorn.proceed()
            assert [event.id for event in stream] == ["two"]
    gunicorn.proceed()
    assert [event.id for event in chat(stream=True, max_retries=8)] == ["one", "two"]
    assert is_replay(responses[-1])
    assert len(gunicorn.calls) == 1
