"""`make lint` refuses imports of test modules, and imports against the order of tests, benchmarks and tools."""

import pytest

from tools.imports import refusals


@pytest.mark.parametrize(
    ("path", "source", "is_refused"),
    [
        ("tests/server/core/test_a.py", "from tests.server.core.test_b import given_job", True),
        ("tests/server/core/helper.py", "from tests.server.core import test_b", True),
        ("tests/server/core/test_a.py", "def f():\n    import tests.server.core.test_b", True),
        ("tests/server/core/test_a.py", "from .test_b import given_job", True),
        ("benchmarks/rates.py", "from tests.support import eventually", True),
        ("tools/pages.py", "import benchmarks.guard", True),
        ("tests/server/core/test_a.py", "from tests.server.core.driver import Driver\nimport benchmarks.guard", False),
        ("benchmarks/rates.py", "from tools.releases import export", False),
    ],
)
def test_only_imports_of_test_modules_and_of_upper_layers_are_refused(tmp_path, path, source, is_refused):
    (tmp_path / path).parent.mkdir(parents=True)
    (tmp_path / path).write_text(source)
    assert [line.partition(":")[0] for line in refusals(tmp_path)] == [path] * is_refused
