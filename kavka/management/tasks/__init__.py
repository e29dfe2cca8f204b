"""The web console's background tasks, such as exports and reassignments.

Tasks save their progress in checkpoints, and so survive a restart.
"""
