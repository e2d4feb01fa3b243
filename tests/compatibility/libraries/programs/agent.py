"""An agent with the real libraries of two providers: `agent.py URL` runs it plainly, `agent.py URL work` as a task."""

import sys
import time

import anthropic
import openai
import pydantic
import pydantic_ai
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from cqueue import App, context

ACCESS = {"base_url": sys.argv[1], "api_key": "secret-of-the-provider"}
planner, writer = openai.OpenAI(**ACCESS, max_retries=0), anthropic.Anthropic(**ACCESS, max_retries=0)


class Grade(pydantic.BaseModel):
    """A structured output."""

    points: int


def _plan(items: list) -> openai.types.responses.Response:
    return planner.responses.create(model="planner", input=items)


def _read(document: str) -> str:
    return document.ljust(200_000, ".")


def _write(messages: list) -> anthropic.types.Message:
    with writer.messages.stream(model="writer", max_tokens=9, messages=messages) as stream:
        return stream.get_final_message()


def _review(history: list) -> pydantic_ai.AgentRunResult[str]:
    reviewer = pydantic_ai.Agent(OpenAIChatModel("chat", provider=OpenAIProvider(**ACCESS)))
    return reviewer.run_sync("Review it.", message_history=history)


def _messages_of(review: pydantic_ai.AgentRunResult[str]) -> list[pydantic_ai.ModelMessage]:
    return review.all_messages()


def _agent(run) -> int:
    items = [{"role": "user", "content": "Read the documents."}]
    for turn in range(9):
        try:
            response = run.step(f"plan {turn}", _plan, items)
        except openai.RateLimitError as error:
            run.sleep(f"pause {turn}", float(error.response.headers["Retry-After"]))
            continue
        items += response.output
        if not (calls := [item.call_id for item in response.output if item.type == "function_call"]):
            break
        items += [
            {"type": "function_call_output", "call_id": each, "output": run.step(each, _read, each)} for each in calls
        ]
    messages, chat, history, points = [], [], [], 0
    for turn in range(2):
        messages.append({"role": "user", "content": f"Approved: {run.wait_for('approval')}"})
        messages.append({"role": "assistant", "content": run.step(f"write {turn}", _write, messages).content})
        graded = run.step(
            f"grade {turn}", planner.chat.completions.parse, model="chat", messages=chat, response_format=Grade
        )
        assert response._request_id == graded._request_id == "request-7"
        chat.append(graded.choices[0].message)
        points += graded.choices[0].message.parsed.points
        history = run.step(f"history {turn}", _messages_of, run.step(f"review {turn}", _review, history))
    return points


class _WithoutQueue:
    def step(self, _name, function, *args, **kwargs):
        return function(*args, **kwargs)

    def sleep(self, _name, seconds):
        time.sleep(seconds)

    def wait_for(self, _name):
        return True


if sys.argv[2:]:
    app = App()
    app.task(name="agent", step_tries=1)(lambda: _agent(context()))
    app.worker().run()
else:
    print(_agent(_WithoutQueue()))
