-- As `pg_dump --create` writes it.
CREATE DATABASE registry WITH TEMPLATE = template0 ENCODING = 'UTF8' LOCALE_PROVIDER = libc LOCALE = 'sv_SE.UTF-8';
ALTER DATABASE registry OWNER TO oldapp;
ALTER DATABASE registry SET "TimeZone" TO 'Europe/Stockholm';
ALTER DATABASE registry SET "DateStyle" TO 'ISO, DMY';
ALTER DATABASE registry SET "app.tenant" TO 'town hall';
ALTER ROLE oldapp IN DATABASE registry SET search_path TO 'archive', 'public';
\connect registry
SELECT pg_catalog.set_config('search_path', '', false);
CREATE UNLOGGED TABLE public.resident (name text NOT NULL, department text NOT NULL);
ALTER TABLE public.resident OWNER TO oldapp;
COPY public.resident (name, department) FROM stdin;
Åsa	reports
Zoe	reports
bo	reports
Eva	clerk
\.
CREATE POLICY own_department ON public.resident TO reports, clerk USING ((department = CURRENT_USER));
ALTER TABLE public.resident ENABLE ROW LEVEL SECURITY;
GRANT SELECT ON TABLE public.resident TO reports;
GRANT SELECT,INSERT ON TABLE public.resident TO clerk;
