"""`StepValues`: turns the results of steps into JSON, and stored values into the types that the handler asks for."""

from collections.abc import Callable
from inspect import iscoroutine
from typing import Any, Final, cast

import msgspec

from cqueue.client.models import Job
from cqueue.client.values.lost_fields import lost_fields
from cqueue.client.values.model_classes import CLASS_KEY, is_api_model
from cqueue.client.values.round_trip import field_of, warn_of_losses
from cqueue.client.values.stable_sets import in_stable_order
from cqueue.client.values.values import decoder_of, encode, has_classes, well_formed
from cqueue.worker.outcomes import Dead, Parked, summary_of
from cqueue.worker.step_errors import printing
from cqueue.worker.steps.enqueued_calls import without_handles
from cqueue.worker.steps.flow import Flow
from cqueue.worker.steps.recorded_call import Encoded
from cqueue.worker.steps.stored_steps import StoredSteps

_REQUEST_ID: Final = "$cqueue_request_id"
"""The key for the `_request_id` of a response of `openai` or `anthropic`, which is not one of its fields."""


Encoder = Callable[[Any, str, str], bytes]
"""Encodes a result, and raises if the result would not come back. It also gets the job's type and the step's field."""


class StepValues:
    """Knows the types of the steps of one call of a handler. Each branch writes only the encoder of its own step."""

    def __init__(self, job: Job | None, stored: StoredSteps, flow: Flow) -> None:
        self._has_job = job is not None
        self._job_type = job.type if job else ""
        self._stored = stored
        self._flow = flow
        self._encoders: dict[str, Encoder] = {}

    def expect(self, name: str, encoder: Encoder) -> None:
        """Let this function encode the result of a step that has a type."""
        self._encoders[name] = encoder

    def encode(self, name: str, result: Any, *, is_strict: bool = False) -> tuple[bytes, Dead | None]:
        """The JSON of a step's result, and the exception to raise once it is stored, if its type would change it.

        is_strict: also return an exception if the type would not take the result at all.

        Raises:
            Dead: the result cannot be stored.
        """
        if type(result) is Encoded:
            return result.data, None
        result, data = _with_json(name, without_handles(name, result))
        encoder = self._encoders.get(name)
        if encoder is not None and has_classes(data):  # Once stored, such data could choose a class.
            raise Dead(f"the result of the step {name} cannot be stored: the key {CLASS_KEY} is reserved")
        unfit = None
        try:
            if encoder is None:
                warn_of_losses(result, self._job_type, field_of("step", name))
            else:
                data = encoder(result, self._job_type, field_of("step", name))
        except msgspec.ValidationError as error:
            if is_strict:  # Otherwise such a value parks the job in `convert`. A changed value would pass there.
                unfit = Dead(_unfit(name, error, "Correct the result or the annotation"))
        except Exception as error:  # noqa: BLE001 - Encoding runs code of the result, which is stored all the same.
            advice = "Or let the step return only the parts that you need, as a dataclass or as plain JSON"
            unfit = Dead(_unfit(name, error, advice))
        if encoder is not None and is_api_model(type(result)) and getattr(result, "_request_id", None):
            data = encode(msgspec.json.decode(data) | {_REQUEST_ID: result._request_id})
        return data, unfit

    def convert[T](self, name: str, value: Any, kind: type[T], *, is_answer: bool = False) -> T:
        """The JSON value of a step as an instance of `kind`.

        Raises:
            Parked: the value does not fit. It stays stored, so the step does not run again.
            Dead: the same, outside of a worker.
        """
        stored = self._stored.results.get(name)
        if stored is not None and not stored.attempt:  # A client can send an answer in the place of a step's result.
            is_answer = True
        request_id = None
        if isinstance(value, dict):
            value = dict(value)
            request_id = value.pop(_REQUEST_ID, None)
        try:
            data = encode(value)
            if kind is Any and not has_classes(data):  # Decoding would only copy the value, at every replay.
                return cast("T", value)
            converted: T = decoder_of(kind, with_classes=not is_answer)(data)  # No answer may choose a class.
        except (msgspec.ValidationError, TypeError) as error:
            raise self._end_at_unfit(name, error, is_answer=is_answer) from error
        if request_id and is_api_model(type(converted)):
            cast("Any", converted)._request_id = request_id
        self.note_lost_fields(name, value, converted)
        return cast("T", in_stable_order(converted))

    def _end_at_unfit(self, name: str, error: Exception, *, is_answer: bool) -> BaseException:
        other_way = "replace the answer" if is_answer else "redrive the job from this step, which repeats later steps"
        why = _unfit(name, error, f"Deploy code whose type accepts the stored value, or {other_way}")
        return self._flow.end_with(Parked(why) if self._has_job else Dead(why))

    def note_lost_fields(self, name: str, value: Any, converted: Any) -> None:
        """In a check, record the fields that the stored value of a step has lost in its conversion."""
        if self._flow.check is not None:
            self._flow.check.lost_fields += lost_fields(value, converted, name)


def _with_json(name: str, result: Any) -> tuple[Any, bytes]:
    """A step's result without halves of surrogate pairs, and its JSON. Raises `Dead` if the result has no JSON."""
    if iscoroutine(result):
        result.close()
        raise Dead(f"the function of the step {name} is `async def`: await `step_async` instead of `step`")
    with printing() as unsaved:  # A parked job would repeat the step at each of its tries.
        try:
            try:
                return result, encode(result)
            except ValueError:
                result = well_formed(result)
                return result, encode(result)
        except Exception as error:  # Encoding runs code of the result. The step must not do its work again.
            why = f"{summary_of(error)}; return plain data or a model, and read a stream inside the step"
            if unsaved:
                why = (
                    f"an error's attribute {unsaved[0]} was not saved; list it in `SAVED` of the error's class, or read"
                    " it inside the step that raises the error"
                )
            raise Dead(f"the result of the step {name} cannot be stored: {why}") from error


def _unfit(name: str, why: Exception, advice: str) -> str:
    return f"the value of the step {name} does not fit its type: {why}. {advice}"
