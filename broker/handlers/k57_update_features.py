"""UpdateFeatures (57): change the finalized feature levels (KIP-584).

Versions:

* v1: Adds upgrade types and ``validate_only``.
* v2: Returns one top-level error instead of a result per feature.

Kavka's levels follow from its release and its settings. A request for the current levels succeeds,
as does one for the level of an earlier release, and any other gets INVALID_UPDATE_VERSION. Since
nothing is stored, any broker serves the request.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from kavka.broker.security.authorization import Operation, require_cluster
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k57_update_features import (
    FeatureUpdateKey,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

_UPGRADE_TYPES: Final = (1, 2, 3)  # upgrade, safe downgrade, unsafe downgrade
_EARLIER_LEVELS: Final = {"share.version": 1}  # the level above only adds an optional setting


def handle(
    broker: "Broker", request: "Request", body: UpdateFeaturesRequest
) -> UpdateFeaturesResponse:
    require_cluster(broker, request, Operation.ALTER)
    for update in body.feature_updates:
        if problem := _problem(broker.features, update):
            return UpdateFeaturesResponse(
                error_code=ErrorCode.INVALID_UPDATE_VERSION,
                error_message=f"Invalid update version {update.max_version_level} for feature "
                f"{update.feature:.100}. {problem}",
            )
    results = [UpdatableFeatureResult(feature=update.feature) for update in body.feature_updates]
    return UpdateFeaturesResponse(results=results)


def _problem(levels: Mapping[str, int], update: FeatureUpdateKey) -> str | None:
    """Return the reason to reject a feature update, or None to accept the update.

    Feature levels cannot be changed, so only an update that needs no change is accepted.
    """
    if update.upgrade_type not in _UPGRADE_TYPES:
        return "The upgrade type is unknown."
    if update.feature not in levels:
        return "Kavka does not have this feature."
    if update.max_version_level not in (
        levels[update.feature],
        _EARLIER_LEVELS.get(update.feature),
    ):
        return f"Its level is {levels[update.feature]}, and Kavka's levels cannot be changed."
    return None


def error_response(code: ErrorCode, body: UpdateFeaturesRequest) -> UpdateFeaturesResponse:
    return UpdateFeaturesResponse(error_code=code)
