# Codes on the list in vendor.pub. test_local_license_cases.py describes the format.

a canceled code is refused whatever the clock says:
  - files: {a.lic: [{id: a, refused: always}, {id: t, trial_days: 30, refused: always}]}
    expect: {cause: canceled, says: [a.lic was canceled by the vendor, Send the vendor]}
  - {clock: -9000, expect: {cause: canceled}}

a code that is canceled from a later day expires then:
  - files: {a.lic: [{id: a, refused: 10}]}
    expect: {id: a, days: 10}
  - {wait: 11, expect: {id: a, days: 0}}
  - {wait: 1, expect: {cause: canceled}}
  - {clock: 5, expect: {cause: clock_set_back}}

a valid code works beside a canceled one:
  - files: {a.lic: [{id: a, refused: always}, {id: b, expires: 30}]}
    expect: {id: b, days: 30}

a canceled renewal adds no days:
  - files: {a.lic: [{id: a, expires: 5}, {id: b, starts: 6, expires: 370, refused: 20}]}
    expect: {id: a, days: 20}
  - files: {a.lic: [{id: a, expires: 5}, {id: b, starts: 6, expires: 370, refused: always}]}
    expect: {id: a, days: 5}
