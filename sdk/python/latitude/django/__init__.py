"""Backends for Django 6.1 or later: `latitude.django.sessions` and `latitude.django.cache`."""
