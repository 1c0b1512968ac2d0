from tests.support.web.fixtures import _disable_cpu_budgets, controller, fresh_web_ui, web_ui  # noqa: F401
