// Streams the objects in the arrays of a JSON file, so that memory depends on the largest object rather than
// on the file. COCO's training annotations have 450 MB, most of it polygons.
#pragma once

#include <functional>
#include <string>

#include "core/json_text.h"

namespace lockstep::data {

/// `array` is the key of the array in the top-level object, or empty if the file is itself an array.
using JsonRecordVisitor = std::function<void(const std::string& array, const nlohmann::json& record)>;

/// Visits the records in file order. Python's NaN and Infinity are read as null. Throws Fault::data like
/// TextFile, and for a truncated file or a record that is invalid or exceeds the limits of parse_json().
void read_json_records(const std::string& path, const JsonRecordVisitor& visit);

}  // namespace lockstep::data
