"""Between the native engine and the event loop: events in, one task a request, answers out."""
