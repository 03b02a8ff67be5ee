apiVersion: v2
name: latitude
description: A geo-replicated key-value database with a consistency level for each request
type: application
version: 0.7.0
appVersion: 0.7.0
