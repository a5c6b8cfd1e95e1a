"""Status types and metrics of learning. `neuro.telemetry.schemas` describes the conventions."""
