// Undoes two accidents of packing that would otherwise become classes: a dataset that comes in several parts,
// and a copy of a dataset inside itself.
#pragma once

#include <string>
#include <vector>

#include "data/image/image_tree.h"

namespace lockstep::data {

/// Merges sibling directories such as "part1" and "part2" that have subdirectories, and removes a directory
/// that repeats its siblings. The images of a merged directory are then paths, relative to its `path`. Adds a
/// note on each change, and on directories that may be parts, unless --labels gives the classes.
void tidy_tree(ImageTree& tree, bool has_labels, std::vector<std::string>& notes);

}  // namespace lockstep::data
