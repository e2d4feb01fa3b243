"""The same small program in cqueue and in other task queues, and the commands that compare them."""
