# Cancellations in the license directory. test_local_license_cases.py describes the format.

a cancellation ends a code in any file, and no other:
  - {files: {a.lic: [{id: a}]}, expect: {id: a}}
  - files: {b.lic: [&cancel {id: c, expires: 2000-01-01, options: {cancels: a}}]}
    expect: {cause: canceled, says: [was canceled by the vendor], omits: [expired]}
  - {files: {z.lic: [{id: b}]}, expect: {id: b}}

a canceled sale lasts until its last day:
  - files:
      a.lic: [{id: a, expires: 2}, {id: b, replaces: [a], starts: 3, expires: 300}]
      b.lic:
        - {id: short, replaces: [b, a], starts: 3, expires: 5}
        - {<<: *cancel, options: {cancels: a, last_day: "2030-03-06"}}
        - {<<: *cancel, id: d, options: {cancels: b, last_day: "2030-03-06"}}
    expect: {id: a, days: 5}
  - {wait: 4, expect: {id: short, days: 1}}
  - {wait: 4, expect: {cause: canceled}}

only the vendor's cancellation for this machine and feature applies:
  - files:
      a.lic:
        - {id: a}
        - {<<: *cancel, key: other}
        - {<<: *cancel, id: g, vendor: Another vendor whose key the application trusts}
        - {<<: *cancel, id: d, machine: other}
        - {<<: *cancel, id: e, feature: sim}
        - {<<: *cancel, id: f, expires: -5}
    expect: {id: a}

a cancellation copies the vendor's name from its code:
  - files: {a.lic: [{id: a, vendor: &name 'Müller "CAD"'}, {<<: *cancel, vendor: *name}]}
    expect: {cause: canceled}
