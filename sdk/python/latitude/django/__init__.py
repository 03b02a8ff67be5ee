"""Backends for Django 5.2 or later: `latitude.django.sessions` and `latitude.django.cache`."""
