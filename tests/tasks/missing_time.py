"""A time that is missing, without pandas."""

from datetime import datetime


class MissingTime(datetime):
    """As `pandas.NaT`, which has the fields of the year 1."""

    __hash__ = datetime.__hash__

    def __ne__(self, other):
        return True
