"""The list of tasks in Django's admin. It shows the jobs of one queue at a time; the page at /ui can do more."""

from contextlib import suppress
from typing import Any

from django.contrib import admin
from django.core.exceptions import PermissionDenied
from django.template.response import TemplateResponse

from cqueue.django.models import Outbox, Task
from cqueue.errors import CqueueError


class TaskAdmin(admin.ModelAdmin):  # type: ignore[misc] # Django has no types of its own
    """The read-only admin page that lists tasks. It reads them from the nodes, not from the database."""

    def has_add_permission(self, request: Any) -> bool:  # noqa: ARG002 - as its base
        """Return False, because the admin only shows tasks."""
        return False

    def get_object(self, request: Any, object_id: str, from_field: str | None = None) -> None:
        """Return None, because the admin has no page for a single task."""

    def changelist_view(self, request: Any, extra_context: Any = None) -> TemplateResponse:  # noqa: ARG002 - as above
        """A page of tasks, the newest first."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        backends = {name: task_backends[name] for name in task_backends}
        queues = [
            (name, queue)
            for name, backend in backends.items()
            if isinstance(backend, Backend)
            for queue in sorted(backend.queues or {"default"})
        ]
        asked = (request.GET.get("backend"), request.GET.get("queue"))
        chosen = next((each for each in queues if each == asked), queues[0] if queues else None)
        context = {**self.admin_site.each_context(request), "title": "Tasks", "queues": queues, "chosen": chosen}
        if chosen is not None:
            backend = backends[chosen[0]]
            which = {"queue": backend.job_queue(chosen[1]), "cursor": request.GET.get("cursor")}
            try:
                context["page"] = backend.client.list_jobs(order="newest", payload=False, **which)
            except CqueueError as error:
                context["error"] = error.detail
        return TemplateResponse(request, "admin/cqueue/task/change_list.html", context)


with suppress(ModuleNotFoundError):  # an `App` needs only the outbox, and not Django's tasks
    from cqueue.django.backend import Backend
    from cqueue.django.tasks import task_backends

    admin.site.register(Task, TaskAdmin)


@admin.register(Outbox)
class OutboxAdmin(admin.ModelAdmin):  # type: ignore[misc] # as above
    """The admin page of tasks in the outbox table. To send a refused task again, correct it and clear its error."""

    list_display = ("id", "created_at", "error")
    fields = ("job", "error")

    def has_add_permission(self, request: Any) -> bool:  # noqa: ARG002 - as above
        """Return False, because only the program adds tasks to the outbox."""
        return False
