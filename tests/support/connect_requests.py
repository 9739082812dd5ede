"""Count the requests of a Spark Connect client as gRPC sends them. The process needs `SPARK_CONNECT_MODE_ENABLED=1`."""

from collections import Counter

import grpc
from pyspark.sql.connect.client import DefaultChannelBuilder
from pyspark.sql.connect.session import SparkSession


class RequestCounter(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):
    """A Spark Connect session that counts its requests by method, such as `ExecutePlan`."""

    def __init__(self, url: str) -> None:
        self._methods: list[str] = []
        channel = DefaultChannelBuilder(url)
        channel.add_interceptor(self)
        self.spark = SparkSession.builder.channelBuilder(channel).getOrCreate()

    def intercept_unary_unary(self, continuation, details, request):
        self._methods.append(details.method.rpartition("/")[2])
        return continuation(details, request)

    intercept_unary_stream = intercept_unary_unary

    def __deepcopy__(self, _memo):
        """Also count the requests of a cloned session, which gets a copy of the channel."""
        return self

    def during(self, action):
        """Call a function, and return its result and the requests that it made."""
        before = len(self._methods)
        return action(), Counter(self._methods[before:])
