# Clocks that are wrong, corrected, or set back.
a trial that starts before the clock is set counts only its uptime:
  - {clock: 1970-01-01, files: &trial {cad.lic: [{id: t, trial_days: 14}]}, expect: {days: 14}}
  - {wait: 2, clock: 2016-11-03, expect: {days: 12}}
  - {reboot: true, clock: 0, expect: {days: 12}}
  - {reboot: true, clock: 1970-01-01, expect: {cause: clock_set_back}}
  - {clock: 5, expect: {days: 7}}
  - {reboot: true, clock: 13, expect: {cause: trial_ended}}
a trial continues after runs with the clock ahead:
  - {files: *trial, expect: {days: 14}}
  - {reboot: true, clock: 4, expect: {days: 10}}
  - {wait: 1, expect: {days: 9}}
  - {clock: 2, expect: {days: 12}}
  - {clock: -5, expect: {cause: clock_set_back}}
  - {clock: 3, expect: {days: 11}}
a trial survives a wrong year:
  - {files: *trial, expect: {days: 14}}
  - {reboot: true, clock: 366, expect: {cause: trial_ended}}
  - {reboot: true, clock: 369, expect: {cause: trial_ended}}
  - {clock: 4, expect: {days: 10}}
a trial that starts with the clock ahead has just its days:
  - {clock: 365, files: *trial, expect: {days: 14}}
  - {clock: 0, expect: {days: 14}}
  - {reboot: true, clock: 10, expect: {days: 4}}
  - {clock: 0, expect: {cause: clock_set_back}}
  - {clock: 15, expect: {cause: trial_ended}}
  - {clock: 365, expect: {cause: trial_ended}}
a trial that ran for days in the wrong year continues when the clock is corrected:
  - {clock: 365, files: *trial, expect: {days: 14}}
  - {wait: 3, expect: {days: 11}}
  - {clock: 3, expect: {days: 11}}
  - {reboot: true, clock: 10, expect: {days: 4}}
  - {clock: 3, expect: {cause: clock_set_back}}
  - {reboot: true, clock: 15, expect: {cause: trial_ended}}
  - {clock: 368, expect: {cause: trial_ended}}
a trial that was restarted in the wrong month continues when the clock is corrected:
  - {clock: 30, files: *trial, expect: {days: 14}}
  - {reboot: true, clock: 35, expect: {days: 9}}
  - {wait: 1, clock: 6, expect: {days: 8}}
  - {reboot: true, clock: 13, expect: {days: 1}}
setting the clock back by years gives a trial no time:
  - {files: *trial, expect: {days: 14}}
  - {reboot: true, clock: 6, expect: {days: 8}}
  - {wait: 1, clock: -365, expect: {days: 7}}
  - {reboot: true, clock: -362, expect: {days: 4}}
  - {clock: 10, expect: {days: 4}}
  - {wait: 2, clock: -730, expect: {days: 2}}
  - {wait: 2, clock: -1095, expect: {cause: trial_ended}}
  - {clock: -730, expect: {cause: trial_ended}}
  - {clock: 0, expect: {cause: trial_ended}}
setting the clock back by a year does not hide the time that the machine was off:
  - {files: *trial, expect: {days: 14}}
  - {wait: 3, expect: {days: 11}}
  - {reboot: true, clock: -365, expect: {cause: clock_set_back}}
  - {expect: {cause: clock_set_back}}
  - {clock: 30, expect: {cause: trial_ended}}
  - {clock: -365, expect: {cause: trial_ended}}
an ended trial stays ended:
  - {files: *trial, expect: {days: 14}}
  - {reboot: true, clock: 20, expect: {cause: trial_ended}}
  - {clock: 1, expect: {cause: trial_ended}}
  - {clock: 900, expect: {cause: trial_ended}}
  - {clock: 1, expect: {cause: trial_ended}}
  - {clock: 1970-01-01, expect: {cause: trial_ended}}
a license that expired while the machine ran stays expired:
  - {files: &month {cad.lic: [{id: a, expires: 30}]}, expect: {id: a}}
  - {wait: 33, expect: {cause: expired}}
  - {clock: 30, expect: {cause: clock_set_back, says: [expired on 2030-03-31, set back]}}
  - {reboot: true, clock: 1970-01-01, expect: {cause: clock_set_back}}
  - {clock: 20, files: {new.lic: [{id: b, expires: 30}]}, expect: {id: b}}
a license that expired while the machine was off gives back no day that was used:
  - {clock: 28, files: *month, expect: {id: a}}
  - {reboot: true, clock: 35, expect: {cause: expired}}
  - {clock: 20, expect: {cause: clock_set_back}}
  - {clock: 28, expect: {id: a}}
  - {wait: 4, clock: 31, expect: {cause: clock_set_back}}
a license that was only ever seen expired stays expired:
  - {clock: 120, files: *month, expect: {cause: expired}}
  - {reboot: true, clock: 0, expect: {cause: clock_set_back}}
a license works again once a clock that was ahead is corrected:
  - {clock: 2099-01-01, files: *month, expect: {cause: expired}}
  - {clock: 0, expect: {id: a}}
  - {reboot: true, clock: 40, expect: {cause: expired}}
  - {wait: 2, expect: {cause: expired}}
  - {reboot: true, clock: 2, expect: {id: a}}
  - {clock: 25, expect: {id: a}}
  - {clock: 3, expect: {id: a}}
a clock that was ahead does not spoil a renewal that has not started:
  - {files: {cad.lic: [{id: a, expires: 5}, {id: b, starts: 6, expires: 30}]}, expect: {id: a}}
  - {reboot: true, clock: 60, expect: {cause: expired}}
  - {clock: 10, expect: {id: b}}
a license for a year survives a first start in the wrong year:
  - {clock: 372, files: {cad.lic: [{id: a, expires: 365}]}, expect: {cause: expired}}
  - {reboot: true, clock: 7, expect: {id: a}}
  - {reboot: true, clock: 360, expect: {id: a}}
  - {reboot: true, clock: 372, expect: {cause: expired}}
  - {clock: 7, expect: {cause: clock_set_back}}
a wrong date within one boot does not end a trial:
  - {files: *trial, expect: {days: 14}}
  - {clock: 30, expect: {cause: trial_ended}}
  - {wait: 2, expect: {cause: trial_ended}}
  - {clock: 0, expect: {cause: trial_ended}}
  - {clock: 2, expect: {days: 12}}
  - {reboot: true, clock: 5, expect: {days: 9}}
  - {wait: 9, expect: {cause: trial_ended}}
several wrong dates within one boot cost a trial nothing:
  - {files: *trial, expect: {days: 14}}
  - {clock: 4, expect: {days: 10}}
  - {clock: 8, expect: {days: 6}}
  - {clock: 0, expect: {days: 14}}
  - {clock: 8, expect: {days: 6}}
  - {clock: 30, expect: {cause: trial_ended}}
  - {clock: 900, expect: {cause: trial_ended}}
  - {clock: 0, expect: {days: 14}}
  - {wait: 13.25, expect: {model: trial}}
  - {clock: 14.1, expect: {cause: trial_ended}}
  - {clock: 13.25, expect: {model: trial}}
a wrong date does not end a trial whose earlier dates were corrected:
  - {clock: 365, files: *trial, expect: {days: 14}}
  - {clock: 0, expect: {days: 14}}
  - {clock: 30, expect: {cause: trial_ended}}
  - {clock: 0, expect: {days: 14}}
  - {reboot: true, clock: 6, expect: {days: 8}}
  - {clock: 30, expect: {cause: trial_ended}}
  - {clock: 6, expect: {days: 8}}
a wrong date does not end a trial that booted with another one:
  - {files: *trial, expect: {days: 14}}
  - {reboot: true, clock: 9, expect: {days: 5}}
  - {clock: 1, expect: {days: 13}}
  - {clock: 30, expect: {cause: trial_ended}}
  - {clock: 1, expect: {days: 13}}
a wrong date does not revive a trial that ended while the machine ran:
  - {files: *trial, expect: {days: 14}}
  - {wait: 14.5, expect: {cause: trial_ended}}
  - {clock: 13.75, expect: {cause: trial_ended}}
  - {clock: 60, expect: {cause: trial_ended}}
  - {clock: 1, expect: {cause: trial_ended}}
  - {wait: -14, clock: 0.5, expect: {cause: trial_ended}}  # The uptime is forged too.
  - {expect: {cause: trial_ended}}
a wrong date does not revive a trial that ended while the machine was off:
  - {files: *trial, expect: {days: 14}}
  - {reboot: true, clock: 20, expect: {cause: trial_ended}}
  - {clock: 60, expect: {cause: trial_ended}}
  - {clock: 0, expect: {cause: trial_ended}}
  - {reboot: true, clock: 0, expect: {cause: trial_ended}}
  - {clock: 30, expect: {cause: trial_ended}}
  - {clock: 0, expect: {cause: trial_ended}}
several wrong dates within one boot do not end a license:
  - {files: *month, expect: {id: a}}
  - {clock: 20, expect: {id: a}}
  - {clock: 40, expect: {cause: expired}}
  - {clock: 0, expect: {id: a}}
  - {wait: 33, expect: {cause: expired}}
  - {clock: 20, expect: {cause: clock_set_back}}
a license that was first checked before the clock was set stays expired:
  - {clock: 1970-01-01, files: *month, expect: {id: a}}
  - {clock: 28, expect: {id: a}}
  - {wait: 5, expect: {cause: expired}}
  - {clock: 28, expect: {cause: clock_set_back}}
