"""The results of admin endpoints. They do not need FastAPI; see `lazy_app`."""

from starlette.responses import JSONResponse


class ApiError(Exception):
    """An error response. Without a `code`, it has the endpoint's code for invalid requests."""

    def __init__(self, status: int, message: str, code: str = "") -> None:
        super().__init__(message)
        self.status, self.code = status, code


class Json[Document](JSONResponse):
    """A JSON response, with the type of its body for mypy and OpenAPI."""

    def __init__(self, document: Document, status_code: int = 200) -> None:
        super().__init__(document, status_code)
