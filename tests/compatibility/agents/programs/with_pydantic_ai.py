"""The agent of the guide, with tools that the tests can count."""

from pydantic_ai import Agent, Tool
from pydantic_ai.capabilities import HandleDeferredToolCalls, ModelFallback
from shop import ask_staff, stream_text

from cqueue import App
from cqueue.pydantic_ai import CqueueDurability
from tools import add_chat, charge, refund

app = App()
tools = [charge, Tool(refund, requires_approval=True)]
capabilities = [HandleDeferredToolCalls(ask_staff), CqueueDurability(event_stream_handler=stream_text)]
agent = Agent("openai-chat:m", name="shop", tools=tools, capabilities=capabilities)
with_spare = Agent(
    "openai-chat:m", name="shop", tools=tools, capabilities=[ModelFallback("openai-chat:spare"), *capabilities]
)


@app.task
async def ask(question: str) -> str:
    return (await agent.run(question)).output


@app.task
async def ask_with_spare(question: str) -> str:
    return (await with_spare.run(question)).output


async def reply(text, history):
    return (await agent.run(text, message_history=history)).all_messages()


add_chat(app, reply)
