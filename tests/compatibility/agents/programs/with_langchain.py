"""The recipe for LangChain."""

# ruff: noqa: F821 - the manual's block defines these names
from langchain.agents.middleware import ModelFallbackMiddleware, ToolRetryMiddleware

from cqueue import App
from tools import add_chat, charge, refund

app = App()

# USAGE

spare = ChatOpenAI(model="spare", streaming=True, callbacks=[WriteText()])
with_spare = create_agent(model, [charge, refund], middleware=[Durable(), ModelFallbackMiddleware(spare)])
lenient = create_agent(model, [charge], middleware=[Durable(), ToolRetryMiddleware(max_retries=0)])


@app.task
async def ask_with_spare(question: str) -> None:
    await with_spare.ainvoke({"messages": [("user", question)]})


@app.task
async def ask_leniently(question: str) -> None:
    await lenient.ainvoke({"messages": [("user", question)]})


async def reply(text, history):
    return (await agent.ainvoke({"messages": [*history, ("user", text)]}))["messages"]


add_chat(app, reply)
