"""The recipe for the OpenAI Agents SDK."""

# ruff: noqa: F821 - the manual's block defines these names
import agents

from cqueue import App
from tools import add_chat, charge, refund  # noqa: F401

agents.set_default_openai_api("chat_completions")
app = App()

# USAGE

strict = Agent("shop", model="m", tools=[durable(function_tool(charge, failure_error_function=None))])


@app.task
async def ask_strictly(question: str) -> str:
    return (await run(strict, question)).final_output


async def reply(text, history):
    return (await run(agent, [*history, {"role": "user", "content": text}])).to_input_list()


add_chat(app, reply)
