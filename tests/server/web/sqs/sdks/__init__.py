"""The SQS endpoint as the AWS SDKs and Celery use it. `make sqs` installs them, into `.sdks`, and runs these tests.

In the end it prints how much of the service model of botocore they have used.
"""
