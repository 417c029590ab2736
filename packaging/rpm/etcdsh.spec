# The files are complete before rpmbuild starts, and it must not change them.
%global __os_install_post %{nil}
%global __check_files %{nil}
%global _build_id_links none
%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
# SHA-256, because systems in FIPS mode refuse MD5.
%global _binary_filedigest_algorithm 8
# For reproducible builds.
%global _buildhost etcdsh
%global use_source_date_epoch_as_buildtime 1

Name: etcdsh
Version: @VERSION@
Release: 1
Summary: Maintenance operations for etcd
License: MIT OR Apache-2.0
AutoReqProv: no
Requires: glibc >= @GLIBC@

%description
Health, membership, restarts, defragmentation, backups and restores of etcd
clusters: on the command line, in Nushell pipelines and in Rhai scripts.

%post
@AFTER_INSTALLATION@

%preun
@BEFORE_REMOVAL@

%files
%defattr(-,root,root,-)
@FILES@
