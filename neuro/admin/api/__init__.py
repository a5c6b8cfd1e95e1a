"""Declarative framework for the admin API.

An `endpoint_declaration.Operation` declares one endpoint: its path, permissions, parameters, body
and response types, and handler. The routes, the OpenAPI document (`openapi`), the API reference and
the dashboard's TypeScript types are all generated from these declarations.
"""
