// Controls where ranks dump their recent collectives and stack traces when a job fails.
#pragma once

#include <string>

namespace lockstep::comm {

/// Process-wide, like the log. After this call up to nine ranks write `folder`/flight-records/rank-R.jsonl on
/// a timeout or a collective mismatch; before it, or with an empty `folder`, nothing is written. Thread-safe.
void enable_flight_records(const std::string& folder);
/// "runs/a-1/flight-records"; empty if not set.
[[nodiscard]] std::string flight_records_directory();

}  // namespace lockstep::comm
