"""A step may return LangChain's messages and documents."""

from langchain_core.documents import Document
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage

from cqueue import App, context


def test_messages_and_documents_come_back_from_a_step(cqueue_queue):
    call = {"name": "charge", "args": {"item": "tea"}, "id": "1"}
    values = [
        HumanMessage("Tea."),
        AIMessage("", tool_calls=[call]),
        ToolMessage("done", tool_call_id="1"),
        Document("a"),
    ]
    app = App()

    @app.task
    def ask() -> bool:
        return context().step("ask", lambda: {"values": values}) == {"values": values}

    cqueue_queue.replay = True
    handle = ask.enqueue()
    cqueue_queue.run_due(app)
    assert handle.result() is True
