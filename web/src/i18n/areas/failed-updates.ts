// Failed updates and their conflicts: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "It runs once before each new version starts. Empty: as configured or detected.": [
    "É executado uma vez antes do arranque de cada nova versão. Vazio: conforme configurado ou detetado.",
    "Se ejecuta una vez antes de que arranque cada versión nueva. Vacío: según lo configurado o detectado.",
    "Εκτελείται μία φορά πριν ξεκινήσει κάθε νέα έκδοση. Κενό: όπως έχει ρυθμιστεί ή εντοπιστεί.",
  ],
  "The files and databases are returning to their state before the update. The application does not run meanwhile.": [
    "Os ficheiros e as bases de dados estão a voltar ao estado anterior à atualização. Entretanto, a aplicação não funciona.",
    "Los archivos y las bases de datos están volviendo a su estado anterior a la actualización. Mientras tanto, la aplicación no funciona.",
    "Τα αρχεία και οι βάσεις δεδομένων επιστρέφουν στην κατάσταση πριν από την ενημέρωση. Στο μεταξύ η εφαρμογή δεν λειτουργεί.",
  ],
  "The files and databases have returned to their state before the update. What release {number} wrote is set aside.": [
    "Os ficheiros e as bases de dados voltaram ao estado anterior à atualização. O que a versão {number} escreveu foi posto de parte.",
    "Los archivos y las bases de datos han vuelto a su estado anterior a la actualización. Lo que escribió la versión {number} se ha apartado.",
    "Τα αρχεία και οι βάσεις δεδομένων επέστρεψαν στην κατάσταση πριν από την ενημέρωση. Ό,τι έγραψε η έκδοση {number} φυλάχθηκε χωριστά.",
  ],
  "The application may still have data of the failed release {number}, because the city could not return it safely.": [
    "A aplicação pode ainda ter dados da versão {number}, que falhou, porque a cidade não os pôde repor em segurança.",
    "La aplicación aún puede tener datos de la versión fallida {number}, porque la ciudad no pudo revertirlos con seguridad.",
    "Η εφαρμογή μπορεί να έχει ακόμη δεδομένα της αποτυχημένης έκδοσης {number}, επειδή η πόλη δεν μπόρεσε να τα επαναφέρει με ασφάλεια.",
  ],
  "Restore point: {time}": ["Ponto de restauro: {time}", "Punto de restauración: {time}", "Σημείο επαναφοράς: {time}"],
  "An older release may not run on newer data. A rollback with data also returns its data.": [
    "Uma versão mais antiga pode não funcionar com dados mais recentes. Uma reversão com dados repõe também os seus dados.",
    "Una versión anterior puede no funcionar con datos más recientes. Una reversión con datos también recupera sus datos.",
    "Μια παλαιότερη έκδοση μπορεί να μη λειτουργεί με νεότερα δεδομένα. Η επαναφορά με δεδομένα επιστρέφει και τα δεδομένα της.",
  ],
  "Correct the migration, or the data on which it has failed, and deploy again.": [
    "Corrija a migração, ou os dados em que falhou, e implemente de novo.",
    "Corrija la migración, o los datos en los que ha fallado, y despliegue de nuevo.",
    "Διορθώστε τη μετάπτωση, ή τα δεδομένα στα οποία απέτυχε, και αναπτύξτε ξανά.",
  ],
  "If this version needs a migration, deploy it again with a migration command.": [
    "Se esta versão precisar de uma migração, implemente-a de novo com um comando de migração.",
    "Si esta versión necesita una migración, despliéguela de nuevo con un comando de migración.",
    "Αν αυτή η έκδοση χρειάζεται μετάπτωση, αναπτύξτε την ξανά με μια εντολή μετάπτωσης.",
  ],
  "Accept the release anyway": [
    "Aceitar a versão mesmo assim",
    "Aceptar la versión de todos modos",
    "Αποδοχή της έκδοσης παρ' όλα αυτά",
  ],
  "Release {number} is deployed again, and goes live even if its pages answer worse than before.": [
    "A versão {number} é implementada de novo e entra em serviço mesmo que as suas páginas respondam pior do que antes.",
    "La versión {number} se despliega de nuevo y entra en servicio aunque sus páginas respondan peor que antes.",
    "Η έκδοση {number} αναπτύσσεται ξανά και τίθεται σε λειτουργία ακόμη κι αν οι σελίδες της απαντούν χειρότερα από πριν.",
  ],
  "Accept the data as it is": [
    "Aceitar os dados como estão",
    "Aceptar los datos tal como están",
    "Αποδοχή των δεδομένων ως έχουν",
  ],
  "Log of release {number}": [
    "Registo da versão {number}",
    "Registro de la versión {number}",
    "Αρχείο καταγραφής της έκδοσης {number}",
  ],
  "Decide the conflicts": ["Decidir os conflitos", "Decidir los conflictos", "Επίλυση των διενέξεων"],
  "Release {number} is deployed again. The other version of each file is saved in /home/user/conflicts.": [
    "A versão {number} é implementada de novo. A outra versão de cada ficheiro é guardada em /home/user/conflicts.",
    "La versión {number} se despliega de nuevo. La otra versión de cada archivo se guarda en /home/user/conflicts.",
    "Η έκδοση {number} αναπτύσσεται ξανά. Η άλλη έκδοση κάθε αρχείου αποθηκεύεται στο /home/user/conflicts.",
  ],
  "The whole package is installed, except for the files that you keep.": [
    "É instalado o pacote inteiro, exceto os ficheiros que mantiver.",
    "Se instala el paquete entero, salvo los archivos que conserve.",
    "Εγκαθίσταται ολόκληρο το πακέτο, εκτός από τα αρχεία που διατηρείτε.",
  ],
  "For all files": ["Para todos os ficheiros", "Para todos los archivos", "Για όλα τα αρχεία"],
  "Decide each file": ["Decidir cada ficheiro", "Decidir cada archivo", "Απόφαση για κάθε αρχείο"],
} satisfies Texts;
