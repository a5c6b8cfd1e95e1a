"""Why a decision came out as it did, for people: its rule, its sums, and questions in advance."""
