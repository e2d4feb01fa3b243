"""`ReadAnswers`: the answers and messages that a handler has read, until the queue knows their places among the steps.

An answer that came before its wait is stored too early. A rewind and a job's successor need the place of the reading.
"""

from cqueue.client.job_fields import Step

Reading = dict[str, str]
"""An item of the field `answers_read`: the name of an answer, and the step after which the handler has read it."""


class ReadAnswers:
    """A reading stays here until it is sent, or for a message, until the queue has confirmed it.

    Any branch of the handler may write. The engine's thread only reads `messages`.
    """

    def __init__(self) -> None:
        self._last_step = ""
        self._answers: list[Reading] = []
        self._messages: dict[str, Reading] = {}

    def note_step(self, name: str) -> None:
        """Record that the handler has come to this step, so that the next reading has its place after the step."""
        self._last_step = name

    def note_answer(self, name: str) -> None:
        """Record that the handler has read an answer that has ended no wait."""
        self._answers.append(self._reading_of(name))

    def note_message(self, message: Step) -> None:
        """Record that the handler gets a message. A wait that is cancelled on the waitlist leaves it unread."""
        if not message.was_awaited:
            self._messages[message.name] = self._reading_of(message.name)
        self._last_step = message.name

    def _reading_of(self, name: str) -> Reading:
        if not self._last_step:
            return {"name": name}
        return {"name": name, "after": self._last_step}

    def take_answers(self) -> list[Reading]:
        """Remove and return the readings of answers."""
        answers, self._answers = self._answers, []
        return answers

    def forget(self) -> None:
        """Drop the readings of code that cannot continue the job. Other code may never come to these answers."""
        self._answers, self._messages = [], {}

    @property
    def messages(self) -> list[Reading]:
        """The messages that the handler has got since its last result. They travel with the next result."""
        return list(self._messages.values())

    def confirm(self, messages: list[Reading]) -> None:
        """Record that the queue has stored these readings of messages."""
        for message in messages:
            self._messages.pop(message["name"], None)
