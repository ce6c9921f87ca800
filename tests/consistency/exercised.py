"""Which traits a run has really used, as opposed to those that its generator was allowed."""

from math import inf

from consistency import vocabulary as v

OPERATION_TRAITS = {
    v.Renew: "renewal",
    v.LateRetry: "retry",
    v.Abandon: "abandon",
    v.InstallLicense: "new_license",
    v.InstallPolicy: "new_policy",
    v.Revoke: "revoke",
    v.AddUser: "user_list",
    v.RemoveUser: "user_list",
    v.MoveToFront: "move_to_front",
    v.Restart: "restart",
    v.Failover: "failover",
    v.Drain: "drain",
    v.SetClockForward: "clock",
    v.Retire: "retire",
}


def find_exercised(run):
    """Return the traits of a run's grants and of their codes and rules, and of later operations."""
    traits, requests, codes, rules, has_granted = set(), {}, (), (), False
    for step in run.steps:
        operation = step.operation
        if step.is_cleanup:
            break
        if isinstance(operation, v.Request):
            requests[operation.id] = operation
        codes, rules = getattr(operation, "codes", codes), getattr(operation, "rules", rules)
        if has_granted and type(operation) in OPERATION_TRAITS:
            traits.add(OPERATION_TRAITS[type(operation)])
        for grant in (each for each in step.observed if isinstance(each, v.Granted)):
            has_granted, request = True, requests[grant.id]
            features = {name for each in grant.seats for name in (each.feature, each.paid_with)}
            flags = [_describe_grant(request, grant, has_waited=request is not operation)]
            flags += [_describe_code(code, codes) for code in codes if code.feature in features]
            flags += [_describe_rule(rule) for rule in rules if rule.feature in features]
            traits |= {trait for each in flags for trait, is_used in each.items() if is_used}
    return traits


def _describe_grant(request, grant, has_waited):
    return {
        "count": max(request.parts.values()) > 1,
        "proof": request.proof and grant.seats[0].proof,
        "multi": len(request.parts) > 1,
        "alternatives": request.alternatives,
        "instead_of": request.instead_of,
        "wait": request.waits and has_waited,
        "offline": isinstance(request, v.TakeOffline),
        "booking": request.job,
        "in_advance": isinstance(request, v.BookInAdvance),
        "resize": isinstance(request, v.Enlarge),
    }


def _describe_code(code, codes):
    differs = {name: given != getattr(v.Code, name, given) for name, given in vars(code).items()}
    return {name.removesuffix("_s"): is_set for name, is_set in differs.items()} | {
        "unbound": not code.is_bound,
        "offline_limit": differs["offline_hours"],
        "uncounted": code.count == inf and not code.paid_with,
        "tiers": isinstance(code.price, tuple),
        "cap": code.count < inf and code.paid_with,
        "ways_to_pay": len({each.paid_with for each in codes if each.feature == code.feature}) > 1,
    }


def _describe_rule(rule):
    kind = f"{rule.kind}_rule" if rule.kind in ("offline", "linger", "overdraft") else rule.kind
    keys = ("each", "each_host", "together") if kind == "limit" else ()
    return {
        kind: not rule.lend,
        "version_rule": rule.version,
        **{key: getattr(rule, key) for key in (*keys, "hours", "dates", "lend")},
        **{name.split()[0]: True for name in rule.names if " " in name},
    }
