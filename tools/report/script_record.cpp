#include "tools/report/script_record.h"

#include "trainer/report/json_fields.h"

namespace lockstep::report {

// Static because argument-dependent lookup does not search anonymous namespaces.
static void list_fields(trainer::JsonFields& field, ScriptRecord& self) {
  LOCKSTEP_FIELDS(command, torch, device, backend, ranks, threads, alone, input_elements);
}

std::optional<ScriptRecord> read_script_record(const std::string& directory) {
  auto fields = trainer::read_json_file(directory + "/script.json");
  if (!fields.is_object()) return std::nullopt;
  if (const auto summary = trainer::read_json_file(directory + "/summary.json"); summary.is_object())
    fields.update(summary);
  ScriptRecord record;
  trainer::JsonFields::read(fields, record);
  return record;
}

}  // namespace lockstep::report
