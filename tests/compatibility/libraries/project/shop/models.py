"""The database of the project."""

from django.db import models


class Order(models.Model):
    """An order. number: unique, so that an order that is taken twice fails."""

    number = models.IntegerField(unique=True)

    def __str__(self) -> str:
        return f"order {self.number}"
