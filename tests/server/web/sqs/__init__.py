"""The endpoint for clients of Amazon SQS."""
