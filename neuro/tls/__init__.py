"""Certificates for clients of the edge: from files, from an own authority, or from ACME."""
