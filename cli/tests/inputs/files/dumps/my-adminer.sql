-- Adminer 4.8.1 MySQL 8.0.36 dump
-- Written by hand in that program's default layout: a view is first a table, and the last line is a date.

SET NAMES utf8;
SET time_zone = '+00:00';
SET foreign_key_checks = 0;
SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO';

SET NAMES utf8mb4;

DROP VIEW IF EXISTS `open_stall`;
CREATE TABLE `open_stall` (`sign` varchar(40));

DROP TABLE IF EXISTS `stall`;
CREATE TABLE `stall` (
  `id` int NOT NULL AUTO_INCREMENT,
  `sign` varchar(40) NOT NULL,
  `seal` blob,
  PRIMARY KEY (`id`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;

INSERT INTO `stall` (`id`, `sign`, `seal`) VALUES
(1,	'Pão 🥖',	UNHEX('00FF'));

DELIMITER ;;

CREATE TRIGGER `stall_sign` BEFORE INSERT ON `stall` FOR EACH ROW
SET NEW.sign = UPPER(NEW.sign);;

DELIMITER ;

DROP TABLE IF EXISTS `open_stall`;
CREATE ALGORITHM=UNDEFINED SQL SECURITY DEFINER VIEW `open_stall` AS select `stall`.`sign` AS `sign` from `stall`;

-- 2026-03-01 14:29:00
