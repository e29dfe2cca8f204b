"""The authorizer's state."""

from typing import Final

from bench.state.kind import Kind, Occasions
from kavka.broker.security.authorization import Operation, Resource
from kavka.protocol.messages import k22_init_producer_id as k22
from kavka.protocol.messages import k29_describe_acls as k29
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages import k31_delete_acls as k31
from tests.support.acl_requests import ALLOW, LITERAL

_PER_TOPIC: Final = 10
_PER_USER: Final = 25
_PER_REQUEST: Final = 100
_PRODUCERS: Final = 100
_ANY: Final = 1
_ALL_LITERAL: Final = {
    "resource_type_filter": _ANY,
    "resource_name_filter": None,
    "pattern_type_filter": LITERAL,
    "host_filter": None,
    "operation": _ANY,
    "permission_type": _ANY,
}


class Acls(Kind):
    """Permissions of many users to write to many topics."""

    label = "ACLs"
    tenfold = 50_000

    def build(self, numbers: range) -> None:
        users = max(self.size // _PER_USER, _PER_TOPIC)
        creations = [
            k30.AclCreation(
                resource_type=Resource.TOPIC,
                resource_name=f"topic-{number // _PER_TOPIC}",
                principal=f"User:service-{number % users}",
                host="*",
                operation=Operation.WRITE,
                permission_type=ALLOW,
            )
            for number in numbers
        ]
        for first in range(0, len(creations), _PER_REQUEST):
            request = k30.CreateAclsRequest(creations=creations[first : first + _PER_REQUEST])
            response = self.site.admin.call(request, k30.CreateAclsResponse, 3)
            assert not any(each.error_code for each in response.results), response

    def occasions(self) -> Occasions:
        return {
            f"{_PRODUCERS} idempotent producers start": self._start_producers,
            "DescribeAcls": self._describe,
            "DeleteAcls for one user": self._delete,
        }

    def _start_producers(self) -> None:
        # Each has its own address, so that none profits from a cached decision.
        producers = [self.site.connect(source=f"127.0.0.{2 + at}") for at in range(_PRODUCERS)]
        for producer in producers:
            producer.send(k22.InitProducerIdRequest(transactional_id=None), 4)
        for producer in producers:
            assert not producer.receive(k22.InitProducerIdResponse, 4).error_code

    def _describe(self) -> None:
        request = k29.DescribeAclsRequest(principal_filter=None, **_ALL_LITERAL)
        response = self.site.admin.call(request, k29.DescribeAclsResponse, 3)
        assert sum(len(each.acls) for each in response.resources) == self.size

    def _delete(self) -> None:
        of_user = k31.DeleteAclsFilter(principal_filter="User:service-0", **_ALL_LITERAL)
        request = k31.DeleteAclsRequest(filters=[of_user])
        (result,) = self.site.admin.call(request, k31.DeleteAclsResponse, 3).filter_results
        assert result.matching_acls, result
