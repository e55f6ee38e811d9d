# Runs that are asked to stop at random moments; `stops.py LOCKSTEP` alone does it thirty times.
find_package(Python3 COMPONENTS Interpreter QUIET)
if(Python3_FOUND)
  add_test(NAME cluster.stops COMMAND ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/stops.py $<TARGET_FILE:lockstep> --stops 5 --seed 1)
  lockstep_mpi_properties(cluster.stops 2)
endif()
# Several hosts on this machine, with a slow link between them. Skipped (77) where namespaces are not allowed.
set(slow_link ${CMAKE_CURRENT_SOURCE_DIR}/slow_link.sh)
add_test(NAME cluster.slow_link COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/slow_link_test.sh ${slow_link}
                                        $<TARGET_FILE:lockstep>)
set_tests_properties(cluster.slow_link PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 120 PROCESSORS 2)
# A real Slurm, with jobs that `lockstep slurm` submits. Skipped (77) where namespaces are not allowed or Slurm is not installed.
if(Python3_FOUND)
  set(slurm ${CMAKE_CURRENT_SOURCE_DIR}/slurm.sh)
  set(rows ${CMAKE_CURRENT_SOURCE_DIR}/slurm_rows.py $<TARGET_FILE:lockstep>)
  # The python3 on PATH at test time, which has PyTorch. A pyenv shim found at configure time would hide it from the jobs.
  add_test(NAME cluster.slurm COMMAND ${slurm} -- python3 ${rows})
  add_test(NAME cluster.slurm_cores COMMAND ${slurm} --nodes 1 --cores true -- ${Python3_EXECUTABLE} ${rows} --groups cores)
  add_test(NAME cluster.slurm_elastic COMMAND ${slurm} --gpus 4 -- ${Python3_EXECUTABLE} -B
                                              ${CMAKE_CURRENT_SOURCE_DIR}/slurm_elastic.py $<TARGET_FILE:lockstep>)
  add_test(NAME cluster.slurm_study COMMAND ${slurm} --nodes 2 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_study.py $<TARGET_FILE:lockstep>)
  add_test(NAME cluster.slurm_scripts COMMAND ${slurm} -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_scripts.py $<TARGET_FILE:lockstep>)
  add_test(NAME cluster.slurm_rules COMMAND ${slurm} --nodes 4 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_rules.py $<TARGET_FILE:lockstep>)
  add_test(NAME cluster.slurm_sweep COMMAND ${slurm} -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_sweep.py $<TARGET_FILE:lockstep>)
  add_test(NAME cluster.slurm_ranks COMMAND ${slurm} --nodes 2 --cores 8 --gpus 2 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_ranks.py
                                            $<TARGET_FILE:lockstep>)
  set_tests_properties(cluster.slurm cluster.slurm_cores cluster.slurm_elastic cluster.slurm_ranks cluster.slurm_scripts cluster.slurm_study
                       cluster.slurm_rules cluster.slurm_sweep
                       PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 600 RUN_SERIAL TRUE)
endif()
# GPU jobs on nodes with synthetic sockets: compared with plain jobs on both releases of Slurm, and trained on the simulated GPU.
if(Python3_FOUND)
  set(plain python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_plain.py $<TARGET_FILE:lockstep>)
  set(node --node 4,16,1,4,a100)
  add_test(NAME cluster.slurm_plain COMMAND ${plain} --seeds 0-7)
  add_test(NAME cluster.slurm_plain_24_11 COMMAND ${plain} --seeds 8-15 --release ${PROJECT_SOURCE_DIR}/build/slurm-24.11)
  add_test(NAME cluster.slurm_gpus COMMAND ${slurm} ${node} ${node} ${node} --set SlurmdTimeout=60 -- python3 -B
                                           ${CMAKE_CURRENT_SOURCE_DIR}/slurm_gpus.py $<TARGET_FILE:lockstep>)
  set_tests_properties(cluster.slurm_plain cluster.slurm_plain_24_11 cluster.slurm_gpus
                       PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 1800 RUN_SERIAL TRUE)
endif()
# Stop requests under the settings in which sites differ.
if(Python3_FOUND)
  set(sites python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_sites.py $<TARGET_FILE:lockstep>)
  add_test(NAME cluster.slurm_sites COMMAND ${slurm} -- ${sites} --scripts)
  add_test(NAME cluster.slurm_sites_strict
           COMMAND ${slurm} --gpus 2 --partition GraceTime=0 --set KillWait=8 --set JobRequeue=0 --set MpiDefault=pmix --set KillOnBadExit=1
                   --set WaitTime=1 --set SelectTypeParameters=CR_Core_Memory --set DefMemPerCPU=900 -- ${sites} --groups settings,preemption)
  add_test(NAME cluster.slurm_sites_linuxproc
           COMMAND ${slurm} --partition PreemptMode=CANCEL --set ProctrackType=proctrack/linuxproc --set MpiDefault=pmi2 -- ${sites} --groups preemption)
  add_test(NAME cluster.slurm_sites_cores COMMAND ${slurm} --nodes 1 --cores true --set TaskPlugin=task/cgroup,task/affinity
                                                  -- python3 ${rows} --groups cores)
  set_tests_properties(cluster.slurm_sites cluster.slurm_sites_cores cluster.slurm_sites_strict cluster.slurm_sites_linuxproc
                       PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 600 RUN_SERIAL TRUE)
endif()
# A slow link, unreadable data, a full disk and a wrong interface on emulated hosts, found by `lockstep doctor`.
add_test(NAME cluster.doctor COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/doctor_test.sh ${slow_link} $<TARGET_FILE:lockstep>)
set_tests_properties(cluster.doctor PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 240 PROCESSORS 2)
# A lost rank, launcher, host and link and a damaged checkpoint on emulated hosts; `chaos.py LOCKSTEP` alone lets fifty faults happen.
if(Python3_FOUND)
  add_test(NAME cluster.chaos COMMAND ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/chaos.py $<TARGET_FILE:lockstep> --faults 5)
  add_test(NAME cluster.survivors COMMAND ${slow_link} --hosts 2 --ranks-per-host 2 --mbit 0 -- ${Python3_EXECUTABLE}
                                          ${CMAKE_CURRENT_SOURCE_DIR}/survivors.py $<TARGET_FILE:lockstep>)
  set_tests_properties(cluster.chaos cluster.survivors PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 300 RUN_SERIAL TRUE)
endif()
# Workstations with separate disks and unreachable interfaces.
foreach(group train scripts start)
  add_test(NAME cluster.workstations_${group} COMMAND ${slow_link} --hosts 3 --mbit 0 -- python3 -B
                                                      ${CMAKE_CURRENT_SOURCE_DIR}/workstations.py $<TARGET_FILE:lockstep> ${group})
  set_tests_properties(cluster.workstations_${group} PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 600 PROCESSORS 2)
endforeach()
# Scripts on two hosts without MPI; `hosts.py LOCKSTEP faults` lets twenty faults happen.
set(hosts ${slow_link} --ranks-per-host 2 --mbit 0 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/hosts.py $<TARGET_FILE:lockstep>)
add_test(NAME cluster.hosts COMMAND ${hosts})
add_test(NAME cluster.hosts_faults COMMAND ${CMAKE_COMMAND} -E env LOCKSTEP_DRAWS=3 ${hosts} faults)
set_tests_properties(cluster.hosts cluster.hosts_faults PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 1800 RUN_SERIAL TRUE)
# Drawn histories of hosts with separate disks. ./test.sh runs the tests whose names do not begin with "cluster".
set(histories ${slow_link} --hosts 3 --mbit 0 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/histories.py $<TARGET_FILE:lockstep>)
add_test(NAME hosts.histories COMMAND ${histories} 6-7)
add_test(NAME cluster.histories COMMAND ${histories} 0-199)
set(lost_shards ${slow_link} --mbit 0 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/lost_shards.py $<TARGET_FILE:lockstep>)
add_test(NAME hosts.lost_shards COMMAND ${lost_shards} directory_first_host files_search_slow)
add_test(NAME cluster.lost_shards COMMAND ${lost_shards})
add_test(NAME cluster.replicas COMMAND ${slow_link} --hosts 3 --mbit 40 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/replicas.py
                                       $<TARGET_FILE:lockstep> 0-1)
add_test(NAME cluster.replica_limits COMMAND ${slow_link} --mbit 8 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/replica_limits.py
                                             $<TARGET_FILE:lockstep>)
add_test(NAME cluster.histories_by_size COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/histories_by_size.sh ${histories} 6)
set_tests_properties(hosts.histories hosts.lost_shards cluster.histories cluster.histories_by_size cluster.lost_shards cluster.replicas
                     cluster.replica_limits PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 7200 PROCESSORS 2)
# A slow link that `lockstep scale` names as the cause.
add_test(NAME cluster.scale COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/scale_test.sh ${slow_link} $<TARGET_FILE:lockstep>)
set_tests_properties(cluster.scale PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 240 PROCESSORS 2)
# The scaling study of a PyTorch script as Slurm jobs.
if(Python3_FOUND)
  add_test(NAME cluster.slurm_script_study COMMAND ${slurm} --nodes 2 -- python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/slurm_script_study.py
                                                   $<TARGET_FILE:lockstep>)
  set_tests_properties(cluster.slurm_script_study PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 600 RUN_SERIAL TRUE)
endif()
# Memory limits and full disks that the kernel enforces. Skipped (77) without root and a writable memory cgroup of version 1.
set(real_limits python3 -B ${CMAKE_CURRENT_SOURCE_DIR}/real_limits.py $<TARGET_FILE:lockstep>)
add_test(NAME cluster.real_limits COMMAND ${real_limits})
add_test(NAME cluster.slurm_memory COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/slurm.sh --nodes 1 --cores true --memory -- ${real_limits}
                                           slurm_leak slurm_kill)
set_tests_properties(cluster.real_limits cluster.slurm_memory PROPERTIES LABELS mpi SKIP_RETURN_CODE 77 TIMEOUT 1800 RUN_SERIAL TRUE)
