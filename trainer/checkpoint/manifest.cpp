#include "trainer/checkpoint/manifest.h"

#include <fstream>
#include <limits>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/json_text.h"
#include "core/system/input_file.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;
using Json = nlohmann::ordered_json;

constexpr const char* kFormat = "lockstep-checkpoint";
constexpr int kVersion = 1;

Json sum_json(const fs::path& file) {
  const FileSum sum = sum_file(file.string());
  return {{"file", file.filename().string()}, {"bytes", sum.bytes}, {"crc32", sum.crc}};
}

void write_text(const fs::path& path, const std::string& text) {
  std::ofstream file(path);
  if (!(file << text).flush())
    throw Error(Fault::checkpoint, "cannot write '" + path.string() + "'", "free some space on the disk");
  file.close();
  sync_path(path.string());
}

constexpr const char* kUseOlder = "use an older checkpoint of the run, or copy this one again";

constexpr InputKind kManifestFile{
    .fault = Fault::checkpoint,
    .what = "the manifest",
    .hint = "pass a run directory, or one of its checkpoints/step-N directories",
    .most_bytes = kMaxJsonBytes};
constexpr std::int64_t kLargestStep = 999'999'999'999'999'999;  // no run comes to more than 18 digits

/// The whole number called `key`, between `least` and `most`.
std::int64_t count(const Json& json, const char* key, std::int64_t least, std::int64_t most) {
  const Json& value = json.at(key);
  const std::int64_t number = value.is_number_integer() ? value.get<std::int64_t>() : least - 1;
  if (number >= least && number <= most) return number;
  throw Error(Fault::checkpoint,
              std::string("field '") + key + "' has the invalid value " + excerpt(value.dump()));
}

/// Throws Json::exception where something is missing or of another type, Error where no checkpoint says so.
Manifest manifest_of(const Json& json) {
  Manifest manifest{count(json, "step", 0, kLargestStep),
                    static_cast<int>(count(json, "ranks", 1, std::numeric_limits<int>::max())),
                    json.at("fingerprint").get<std::string>(),
                    {}};
  for (const Json& entry : json.at("files")) {
    const auto name = entry.at("file").get<std::string>();
    if (name.find('/') != std::string::npos)
      throw Error(Fault::checkpoint,
                  "it lists '" + excerpt(name) + "', which is outside the checkpoint directory");
    manifest.files[name] = {entry.at("bytes").get<std::int64_t>(), entry.at("crc32").get<std::uint32_t>()};
  }
  return manifest;
}

}  // namespace

Manifest read_manifest(const fs::path& path) {
  const auto json = parse_json<Json>(read_file(path.string(), kManifestFile));
  if (!json.is_object() || json.value("format", Json()) != kFormat) {
    throw Error(Fault::checkpoint, "'" + path.string() + "' is not a manifest of a Lockstep checkpoint",
                std::string(kManifestFile.hint));
  }
  if (json.value("version", Json()) != kVersion) {
    throw Error(Fault::checkpoint,
                "'" + path.string() + "' has version " + excerpt(json.value("version", Json()).dump()) +
                    ", but this program reads version " + std::to_string(kVersion),
                "use the version of Lockstep that wrote it");
  }
  try {
    return manifest_of(json);
  } catch (const std::exception& error) {
    throw Error(Fault::checkpoint, "'" + path.string() + "' is corrupt: " + error.what(), kUseOlder);
  }
}

Manifest complete_manifest(const fs::path& directory) {
  const fs::path path = directory / "manifest.json";
  Manifest manifest = read_manifest(path);
  for (int rank = -1; rank < manifest.ranks; ++rank) {
    const std::string name = rank < 0 ? kSharedFile : rank_file(rank);
    if (!manifest.files.contains(name))
      throw Error(Fault::checkpoint, "'" + path.string() + "' is corrupt: it does not list " + name,
                  kUseOlder);
  }
  return manifest;
}

void verify_file(const fs::path& directory, const Manifest& manifest, const std::string& name) {
  const fs::path part = directory / name;
  if (!fs::exists(part)) throw Error(Fault::checkpoint, "'" + part.string() + "' is missing", kUseOlder);
  if (sum_file(part.string()) != manifest.files.at(name))
    throw Error(Fault::checkpoint, "'" + part.string() + "' is corrupt: size or checksum mismatch",
                kUseOlder);
}

std::string rank_file(int rank) { return "rank-" + std::to_string(rank) + ".h5"; }

std::string checksums_text(const std::vector<fs::path>& files) {
  Json sums = Json::array();
  for (const fs::path& file : files) sums.push_back(sum_json(file));
  return sums.dump();
}

void write_manifest(const fs::path& directory, std::int64_t step, const std::string& fingerprint,
                    const std::vector<std::string>& sums) {
  Json files = Json::array();
  for (const std::string& each : sums) {
    for (const Json& entry : parse_json<Json>(each)) files.push_back(entry);
  }
  const Json manifest{{"format", kFormat},    {"version", kVersion},        {"step", step},
                      {"ranks", sums.size()}, {"fingerprint", fingerprint}, {"files", files}};
  write_text(directory / "manifest.json", manifest.dump(2));
}

}  // namespace lockstep::trainer
